// Our own allocator behind the interface of TensorFlow's, so that tensors of TensorFlow can use it.
#pragma once

#include <memory>
#include <string>

#include "gpu/memory/memory.h"
#include "tensorflow/core/framework/allocator.h"

namespace hayate {

// Statistics of TensorFlow's allocator. With `forget` its peak is reset.
inline MemoryStatistics StatisticsOf(tensorflow::Allocator* allocator, bool forget) {
  const auto stats = allocator->GetStats();
  if (forget) (void)allocator->ClearStats();
  if (!stats.has_value()) return {};
  return {stats->bytes_in_use, stats->peak_bytes_in_use, stats->bytes_limit.value_or(0), stats->largest_alloc_size,
          stats->bytes_reserved};
}

class GpuAllocator : public tensorflow::Allocator {
 public:
  // Takes up to `max_bytes`. `theirs` is TensorFlow's allocator, which its ops use. Throws Failure if the driver cannot
  // map memory.
  GpuAllocator(tensorflow::Allocator* theirs, const cuda::Driver& driver, cuda::Device gpu, size_t max_bytes)
      : memory_([theirs] { return StatisticsOf(theirs, true); }, driver, gpu, max_bytes) {}

  GpuMemory& memory() { return memory_; }
  std::string Name() override { return "hayate"; }
  using tensorflow::Allocator::AllocateRaw;
  using tensorflow::Allocator::DeallocateRaw;
  void* AllocateRaw(size_t, size_t bytes) override { return memory_.Take(bytes); }
  void DeallocateRaw(void* memory) override { memory_.Give(memory); }
  tsl::AllocatorMemoryType GetMemoryType() const override { return tsl::AllocatorMemoryType::kDevice; }

 private:
  GpuMemory memory_;
};

// Destroys the allocator when all memory has been released. If TensorFlow keeps some, it is never destroyed.
struct WhenEmpty {
  void operator()(GpuAllocator* allocator) const {
    if (allocator->memory().IsEmpty()) delete allocator;
  }
};
using OwnAllocator = std::unique_ptr<GpuAllocator, WhenEmpty>;

}  // namespace hayate
