// A range of addresses of a GPU. Only its first part has memory.
#pragma once

#include <cstddef>
#include <vector>

#include "gpu/cuda_driver.h"

namespace hayate {

// The context of the GPU must be current for all calls.
class GpuRange {
 public:
  // Reserves addresses for `max_bytes`, or for all memory of the GPU if that is less. Allocates no memory yet. Throws
  // Failure UNIMPLEMENTED if the driver cannot do that.
  GpuRange(const cuda::Driver& driver, cuda::Device gpu, size_t max_bytes);
  // Nothing may use the memory any more.
  ~GpuRange();
  GpuRange(const GpuRange&) = delete;
  GpuRange& operator=(const GpuRange&) = delete;

  char* start() const { return reinterpret_cast<char*>(start_); }
  // Size of the part that has memory.
  size_t bytes() const { return bytes_; }
  // Allocates memory until there are `bytes`. Returns false, and allocates nothing, if the GPU does not have so much.
  bool Reach(size_t bytes);
  // Releases the chunks that begin after `bytes`. Nothing may use them any more.
  void Trim(size_t bytes);

 private:
  bool Add(size_t bytes);

  const cuda::Driver& driver_;
  const cuda::Device gpu_;
  cuda::Pointer start_ = 0;
  size_t reserved_ = 0;
  size_t granularity_ = 0;
  size_t bytes_ = 0;
  // Sizes of the allocations, in the order of their addresses.
  std::vector<size_t> chunks_;
};

}  // namespace hayate
