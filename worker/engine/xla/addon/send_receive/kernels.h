// Launches the reduction kernels of kernels.cu.
#pragma once

#include <array>
#include <cstdint>
#include <string>

#include "cuda/driver.h"

namespace hayate::send_receive {

enum class GradientType { kFloat32, kBFloat16 };

constexpr size_t ElementBytes(GradientType type) { return type == GradientType::kFloat32 ? 4 : 2; }

// A bucket in device memory.
struct Gradients {
  char* address = nullptr;
  GradientType type = GradientType::kFloat32;
};

// Each rank's window, as mapped on this GPU. Must match kernels.cu.
struct RankMemories {
  static constexpr int kMax = 8;
  char* starts[kMax];
};

// 2^TREE_LEVELS − 1, see kernels.cu.
inline constexpr int kMaxRanks = 4095;

class ReductionKernels {
 public:
  explicit ReductionKernels(const std::string& cubin);
  ~ReductionKernels();
  ReductionKernels(const ReductionKernels&) = delete;

  // See the functions of the same name in kernels.cu.
  void AddReceived(Gradients own, const char* received, int64_t length, int64_t stride, int others, int before,
                   cuda::Stream stream) const;
  void AddInPlace(GradientType type, RankMemories memories, const uint64_t* signals, uint64_t sequence, int ranks,
                  int64_t first, int64_t length, cuda::Stream stream) const;

 private:
  // Indexed by GradientType.
  using Kernel = std::array<cuda::Function, 2>;
  Kernel Find(const std::string& name) const;
  void Launch(const Kernel& kernel, GradientType type, int64_t blocks, unsigned threads, cuda::Stream stream,
              void** arguments) const;

  const cuda::Driver& driver_;
  const int processors_;
  cuda::Module module_ = nullptr;
  Kernel add_few_ranks_, add_ranks_, add_in_place_;
};

}  // namespace hayate::send_receive
