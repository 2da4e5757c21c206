// Convolutions by cuDNN. Those with a window of one pixel may also be computed by cuBLAS.
#pragma once

#include <array>
#include <functional>
#include <map>
#include <optional>
#include <tuple>
#include <vector>

#include "convolution.h"
#include "gpu/convolutions/cublas.h"
#include "gpu/convolutions/cudnn.h"
#include "gpu/convolutions/precision.h"
#include "gpu/memory/workspace.h"

namespace hayate {

class GpuConvolutions {
 public:
  using Products = std::function<MatrixProducts&()>;

  GpuConvolutions(cuda::Stream stream, Precision precision, Products products);
  ~GpuConvolutions();
  GpuConvolutions(const GpuConvolutions&) = delete;

  using Tensors = ConvolutionTensors;

  // All algorithms, fastest first. The first call measures them with `tensors`, and overwrites the result there. If
  // results must be deterministic, nothing is measured, and the order is cuDNN's. Empty if cuDNN has none.
  std::vector<Cost> Algorithms(const Convolution& convolution, const std::function<Tensors()>& tensors,
                               const Workspaces& workspaces);

  // Runs an algorithm or kFastest. If cuDNN does not have the algorithm, the fastest takes its place. False if there is
  // none at all.
  bool Run(const Convolution& convolution, const Tensors& tensors, int64_t algorithm, const Workspaces& workspaces);

 private:
  struct Algorithm {
    Cost cost;
    // Empty for cuBLAS.
    std::optional<cudnn::Descriptor> plan;
  };
  // The fields of a convolution, and the algorithm.
  using Key = std::array<int64_t, sizeof(Convolution) / sizeof(int64_t) + 1>;

  static Key KeyOf(const Convolution& convolution, int64_t algorithm);
  // The algorithm with that number. Null if cuDNN does not have it.
  const Algorithm* Find(const Convolution& convolution, int64_t number, const Tensors& tensors,
                        const Workspaces& workspaces);
  // The algorithm, or for kFastest all of them, fastest first. The first call prepares and measures them.
  const std::vector<Algorithm>& Known(const Convolution& convolution, int64_t algorithm,
                                      const std::function<Tensors()>& tensors, const Workspaces& workspaces);

  std::vector<Algorithm> Propose(const Convolution& convolution, int64_t wanted, const Workspaces& workspaces);
  // Whether the algorithm computes in float32. Tries it with the tensors of `precision`.
  bool IsInFloat32(const Convolution& convolution, const Algorithm& algorithm, GpuPrecision& precision,
                   const Workspaces& workspaces);
  void Time(const Convolution& convolution, std::vector<Algorithm>* algorithms, const Tensors& tensors,
            const Workspaces& workspaces);
  bool Execute(const Convolution& convolution, const Algorithm& algorithm, const Tensors& tensors, void* workspace);

  const cuda::Driver& driver_;
  const cudnn::Library& library_;
  const cuda::Stream stream_;
  const Precision precision_;
  cudnn::Handle handle_ = nullptr;
  const Products products_;
  std::map<Key, std::vector<Algorithm>> known_;
};

}  // namespace hayate
