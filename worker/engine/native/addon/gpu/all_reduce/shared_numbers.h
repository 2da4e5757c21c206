// Numbers in memory of the host, which all ranks of the host and their GPUs read and write. So a process can end a wait of its GPU,
// even if the GPU does nothing else meanwhile.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>

#include "gpu/cuda_driver.h"

namespace hayate {

class SharedNumbers {
 public:
  // All ranks use the same `name`, and nobody else does. The numbers are 0 at first. A context of the GPU must be current. Throws
  // Failure if /dev/shm or the driver refuses.
  SharedNumbers(const std::string& name, size_t count);
  ~SharedNumbers();
  SharedNumbers(const SharedNumbers&) = delete;

  uint64_t Read(size_t number) const { return __atomic_load_n(host_ + number, __ATOMIC_SEQ_CST); }
  void Write(size_t number, uint64_t value) { __atomic_store_n(host_ + number, value, __ATOMIC_SEQ_CST); }
  // The address of a number for the GPU.
  cuda::Pointer AddressOf(size_t number) const { return device_ + number * sizeof(uint64_t); }
  // Call this when all ranks have opened the memory. It then goes with the last of them.
  void Unname() const;

 private:
  const std::string path_;
  const size_t bytes_;
  uint64_t* host_ = nullptr;
  cuda::Pointer device_ = 0;
};

}  // namespace hayate
