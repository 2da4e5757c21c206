// Our own allocator for a GPU. In a steady step it does not call the driver.
#pragma once

#include <cstdint>
#include <functional>
#include <mutex>
#include <utility>

#include "gpu/memory/best_fit.h"
#include "device.h"
#include "gpu/memory/range.h"

namespace hayate {

// Memory belongs to the order of the compute stream: it may be released while kernels that use it have not run yet.
// What is taken from the driver is kept until Trim. The statistics include the memory of TensorFlow's own allocator,
// which its ops use.
class GpuMemory {
 public:
  // Returns the statistics of TensorFlow's allocator, and resets its peak.
  using Theirs = std::function<MemoryStatistics()>;

  // Takes up to `max_bytes`. Throws Failure if the driver cannot map memory. The context of the GPU must be current,
  // also for Take and Trim.
  GpuMemory(Theirs theirs, const cuda::Driver& driver, cuda::Device gpu, size_t max_bytes);

  // Null if there is not enough memory.
  void* Take(size_t bytes);
  void Give(void* memory);
  bool Holds(const void* memory) const;
  // Start and size of all memory that was taken from the driver. It grows at its end.
  std::pair<char*, size_t> Range();
  bool IsEmpty();
  // Returns the memory after the last buffer to the driver. Nothing may be running.
  void Trim();

  // Must be called before TensorFlow's allocator is used, so that the peak is right.
  void Watch();
  MemoryStatistics Statistics();
  // Resets the peak.
  void Forget();

 private:
  void Notice();
  int64_t InUse() const { return static_cast<int64_t>(places_.bytes()) + theirs_.in_use; }

  std::mutex mutex_;
  const Theirs ask_;
  GpuRange range_;
  BestFit places_;
  bool watched_ = true;
  MemoryStatistics theirs_{};
  int64_t peak_ = 0, largest_ = 0;
};

}  // namespace hayate
