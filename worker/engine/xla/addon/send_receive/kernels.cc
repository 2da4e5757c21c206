#include "send_receive/kernels.h"

#include <algorithm>

namespace hayate::send_receive {
namespace {

constexpr int64_t kVectorBytes = 16;

int64_t BlocksFor(int64_t bytes, int64_t bytes_per_block, int64_t max_blocks) {
  return std::clamp<int64_t>((bytes + bytes_per_block - 1) / bytes_per_block, 1, max_blocks);
}

}  // namespace

ReductionKernels::ReductionKernels(const std::string& cubin)
    : driver_(cuda::Load()), processors_(cuda::Properties().processors) {
  cuda::Check(driver_.module_load(&module_, cubin.data()), "loading the reduction kernels");
  add_few_ranks_ = Find("add_few_ranks");
  add_ranks_ = Find("add_ranks");
  add_in_place_ = Find("add_in_place");
}

ReductionKernels::~ReductionKernels() { driver_.module_unload(module_); }

ReductionKernels::Kernel ReductionKernels::Find(const std::string& name) const {
  Kernel kernel;
  cuda::Check(driver_.module_function(&kernel[0], module_, (name + "_f32").c_str()), name.c_str());
  cuda::Check(driver_.module_function(&kernel[1], module_, (name + "_bf16").c_str()), name.c_str());
  return kernel;
}

void ReductionKernels::Launch(const Kernel& kernel, GradientType type, int64_t blocks, unsigned threads,
                              cuda::Stream stream, void** arguments) const {
  const cuda::Function function = kernel[static_cast<size_t>(type)];
  cuda::Check(driver_.launch(function, blocks, 1, 1, threads, 1, 1, 0, stream, arguments, nullptr),
              "reducing gradients");
}

void ReductionKernels::AddReceived(Gradients own, const char* received, int64_t length, int64_t stride, int others,
                                   int before, cuda::Stream stream) const {
  constexpr unsigned kThreads = 256;
  const int64_t blocks = BlocksFor(length * ElementBytes(own.type), kThreads * kVectorBytes, 32 * processors_);
  void* arguments[] = {&own.address, &received, &length, &stride, &others, &before};
  Launch(others < RankMemories::kMax ? add_few_ranks_ : add_ranks_, own.type, blocks, kThreads, stream, arguments);
}

void ReductionKernels::AddInPlace(GradientType type, RankMemories memories, const uint64_t* signals, uint64_t sequence,
                                  int ranks, int64_t first, int64_t length, cuda::Stream stream) const {
  // A small grid leaves most SMs to the compute stream.
  constexpr unsigned kThreads = 512, kMaxGrid = 32;
  const int64_t blocks = BlocksFor(length * ElementBytes(type), 2 * kThreads * kVectorBytes, kMaxGrid);
  void* arguments[] = {&memories, &signals, &sequence, &ranks, &first, &length};
  Launch(add_in_place_, type, blocks, kThreads, stream, arguments);
}

}  // namespace hayate::send_receive
