// Launches our own kernels for GPUs on one stream.
#pragma once

#include <string>
#include <unordered_map>
#include <vector>

#include "gpu/cuda_driver.h"
#include "device.h"

namespace hayate {

// Elements for each block of threads, in kernels that work on many tensors at once.
inline constexpr size_t kBlockElements = 4096;
inline unsigned BlocksFor(size_t elements) {
  return static_cast<unsigned>((elements + kBlockElements - 1) / kBlockElements);
}

// Updates of several variables, as an argument of a kernel. At most 4 KiB, the limit of older drivers.
struct UpdateBatch {
  static constexpr int kEntries = 68;
  struct Entry {
    Updated memory;
    // Number of elements, and the first block that updates them.
    unsigned length, block;
    int tag;
  };
  Entry entries[kEntries];
  UpdateRule rule;
  int* bad;
  double *norms, *squares;
  int count;
};
static_assert(sizeof(UpdateBatch) <= 4096);

// Several copies, as an argument of a kernel.
struct CopyBatch {
  static constexpr int kEntries = 160;
  struct Entry {
    const float* from;
    float* to;
    unsigned length, block;
  };
  Entry entries[kEntries];
  int count;
};
static_assert(sizeof(CopyBatch) <= 4096);

// A copy of `length` elements on the GPU.
struct CopiedPart {
  const float* from;
  float* to;
  size_t length;
};

// Where each rank's memory lies for this GPU, as an argument of a kernel. A host seldom has more GPUs.
struct RankMemories {
  static constexpr int kMax = 8;
  float* starts[kMax];
};

// 2^TREE_LEVELS − 1, see gpu/kernels/add_ranks.cu.
inline constexpr int kMaxRanks = 4095;

class GpuKernels {
 public:
  // Compiles the kernels for `device`. Its context must be current.
  GpuKernels(cuda::Device device, cuda::Stream stream);
  ~GpuKernels();
  GpuKernels(const GpuKernels&) = delete;

  void Update(UpdateKind kind, UpdateBatch& batch, unsigned blocks);
  // Copies all parts with one launch, or a few.
  void CopyParts(const std::vector<CopiedPart>& parts);

  // Adds gradients of several ranks, see gpu/kernels/add_ranks.cu. May be called by any thread.
  void AddGradients(float* own, const float* received, int64_t length, int64_t stride, int others, int before,
                    cuda::Stream stream) const;

  // Adds a part of a bucket in the memory of all ranks, see gpu/kernels/add_ranks.cu. May be called by any thread.
  void AddInPlace(const RankMemories& memories, const uint64_t* places, uint64_t turn, int ranks, int64_t first,
                  int64_t length, cuda::Stream stream) const;

  // See Device::Apply.
  void Apply(Elementwise op, const float* a, const float* b, bool is_scalar, float* target, int64_t length);
  void AddBias(float* values, const float* bias, int64_t outer, int64_t channels, int64_t inner, bool relu);
  void PlaneSums(const float* values, float* sums, int64_t outer, int64_t channels, int64_t inner);
  void ColumnSums(const float* values, float* sums, int64_t rows, int64_t channels);
  // Copies images into larger ones with zeros around them, so that the convolution needs no padding.
  void Pad(const Convolution& convolution, const float* image, float* padded);

  void MaxPool(const Window& window, const float* image, float* target);
  // Size of the argument `winners` of MaxPoolGrad.
  static size_t WinnerBytes(const Window& window);
  void MaxPoolGrad(const Window& window, const float* image, const float* dy, float* target, float floor,
                   void* winners);

  // See Device::CrossEntropy and CrossEntropyGrad.
  void CrossEntropy(const float* logits, const int32_t* labels, int64_t rows, int64_t classes, float* loss);
  void CrossEntropyGrad(const float* dy, const float* logits, const int32_t* labels, int64_t rows, int64_t classes,
                        float* target);

  void ReluGrad(const float* dy, const float* more, const float* y, float* target, int64_t length);
  void BatchNorm(const Normalisation& norm, double momentum, const std::vector<float*>& in,
                 const std::vector<float*>& out);
  void BatchNormGrad(const Normalisation& norm, const std::vector<float*>& in, const std::vector<float*>& out);
  void Uniform(float* target, int64_t length, uint32_t first, uint32_t second, double min, double width);

 private:
  struct Grid {
    unsigned x, y;
    unsigned threads_x, threads_y;
    unsigned shared_bytes;
  };

  // A block for each plane or row, or for several.
  Grid OverPlanes(int64_t planes) const;
  // A thread for each element, or for several.
  Grid Linear(int64_t elements) const;
  Grid OverRows(const Normalisation& norm, int width) const;
  void Launch(const char* name, const Grid& grid, std::vector<void*> arguments);
  float* Partial(size_t floats);

  const cuda::Driver& driver_;
  const cuda::Stream stream_;
  cuda::Module module_ = nullptr;
  cuda::Function add_few_ranks_ = nullptr, add_ranks_ = nullptr, add_in_place_ = nullptr;
  std::unordered_map<std::string, cuda::Function> functions_;
  int processors_ = 1;
  // Three sums of squares, see gpu/kernels/formulas.cu.
  cuda::Pointer norms_ = 0;
  cuda::Pointer partial_ = 0;
  size_t partial_floats_ = 0;
};

}  // namespace hayate
