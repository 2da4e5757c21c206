// Memory of an emulated GPU: addresses of the host, which the driver reserves first and then gives memory.
#pragma once

#include <sys/mman.h>

#include "emulated_streams.h"

namespace emulated {

inline hayate::cuda::Driver MemoryDriver() {
  namespace cuda = hayate::cuda;
  cuda::Driver d = StreamDriver();
  d.on_device = [](cuda::Pointer to, cuda::Pointer from, size_t bytes, cuda::Stream stream) {
    return emulated::AddCopy(stream, reinterpret_cast<void*>(to), reinterpret_cast<void*>(from), bytes), 0;
  };
  d.device_memory = [](size_t* bytes, cuda::Device) { return *bytes = size_t{16} << 30, 0; };
  d.granularity = [](size_t* bytes, const cuda::MemoryKind*, int) { return *bytes = 2 << 20, 0; };
  d.addresses_reserve = [](cuda::Pointer* start, size_t bytes, size_t, cuda::Pointer, unsigned long long) {
    void* const made = mmap(nullptr, bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    return *start = reinterpret_cast<cuda::Pointer>(made), made == MAP_FAILED ? 2 : 0;
  };
  d.addresses_free = [](cuda::Pointer start, size_t bytes) { return munmap(reinterpret_cast<void*>(start), bytes); };
  d.memory_create = [](cuda::Memory* made, size_t, const cuda::MemoryKind*, unsigned long long) {
    return *made = 1, 0;
  };
  d.memory_release = [](cuda::Memory) { return 0; };
  d.memory_map = [](cuda::Pointer, size_t, size_t, cuda::Memory, unsigned long long) { return 0; };
  d.memory_access = [](cuda::Pointer start, size_t bytes, const cuda::Access*, size_t) {
    return mprotect(reinterpret_cast<void*>(start), bytes, PROT_READ | PROT_WRITE);
  };
  // If somebody still uses the memory, the process ends.
  d.memory_unmap = [](cuda::Pointer start, size_t bytes) {
    void* const memory = reinterpret_cast<void*>(start);
    return madvise(memory, bytes, MADV_DONTNEED) | mprotect(memory, bytes, PROT_NONE);
  };
  return d;
}

}  // namespace emulated
