// 64-bit counters in shared host memory, accessible to all ranks on a host and to their GPUs. Because the host can
// write them, a process can unblock its GPU even when the GPU is completely stalled.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "cuda/driver.h"

namespace hayate::send_receive {

class SharedCounters {
 public:
  // `name` must be the same on all ranks and unique to the group. Counters start at 0. Requires a current CUDA context.
  // Throws Failure on /dev/shm or driver errors.
  SharedCounters(const std::string& name, size_t count);
  ~SharedCounters();
  SharedCounters(const SharedCounters&) = delete;

  uint64_t Read(size_t number) const { return __atomic_load_n(host_ + number, __ATOMIC_SEQ_CST); }
  void Write(size_t number, uint64_t value) { __atomic_store_n(host_ + number, value, __ATOMIC_SEQ_CST); }
  // Returns the device address of a counter.
  cuda::Pointer AddressOf(size_t number) const { return device_ + number * sizeof(uint64_t); }
  // Call this once all ranks have mapped the memory. It is then freed with the last mapping.
  void Unlink() const;

 private:
  const std::string path_;
  const size_t bytes_;
  uint64_t* host_ = nullptr;
  cuda::Pointer device_ = 0;
};

}  // namespace hayate::send_receive
