// The subset of the CUDA driver and NVRTC APIs that the engine uses. Loading them lazily lets the addon build without
// the CUDA toolkit and load without a driver.
#pragma once

#include <cstddef>
#include <string>

namespace hayate::cuda {

using Result = int;
using Device = int;
using Context = void*;
using Stream = void*;
using Event = void*;
using Module = void*;
using Function = void*;
using Pointer = unsigned long long;

inline constexpr int kSuccess = 0;
inline constexpr int kNotReady = 600;
inline constexpr unsigned kStreamNonBlocking = 1;
inline constexpr unsigned kEventBlockingSync = 1;
inline constexpr unsigned kEventDisableTiming = 2;
inline constexpr unsigned kHostPortable = 1;
inline constexpr unsigned kHostMapped = 2;
inline constexpr int kMajor = 75, kMinor = 76, kProcessors = 16, kMapsMemory = 102, kSharesMemory = 103;
inline constexpr int kOnDevice = 1;
inline constexpr int kByFile = 1;  // CU_MEM_HANDLE_TYPE_POSIX_FILE_DESCRIPTOR
inline constexpr int kReadWrite = 3;

using Memory = unsigned long long;  // CUmemGenericAllocationHandle
// CUmemLocation
struct Location {
  int type, device;
};
// CUmemAllocationProp
struct MemoryKind {
  int pinned, shareable;
  Location place;
  void* windows;
  unsigned char flags[8];
};
static_assert(sizeof(MemoryKind) == 32);
// CUmemAccessDesc
struct Access {
  Location place;
  int permissions;
};

struct Driver {
  Result (*init)(unsigned);
  Result (*device_count)(int*);
  Result (*device_get)(Device*, int);
  Result (*device_name)(char*, int, Device);
  Result (*device_attribute)(int*, int, Device);
  Result (*primary_context)(Context*, Device);
  Result (*release_context)(Device);
  Result (*set_context)(Context);
  Result (*error_text)(Result, const char**);
  Result (*priority_range)(int*, int*);
  Result (*stream_create)(Stream*, unsigned, int);
  Result (*stream_destroy)(Stream);
  Result (*stream_wait)(Stream, Event, unsigned);
  Result (*stream_synchronize)(Stream);
  // cuStreamWaitValue64: waits until the value at an address is at least `least`, compared cyclically.
  Result (*wait_number)(Stream, Pointer, unsigned long long least, unsigned);
  Result (*write_number)(Stream, Pointer, unsigned long long, unsigned);
  Result (*event_create)(Event*, unsigned);
  Result (*event_destroy)(Event);
  Result (*event_record)(Event, Stream);
  Result (*event_query)(Event);
  Result (*event_synchronize)(Event);
  Result (*event_elapsed)(float*, Event, Event);
  Result (*to_device)(Pointer, const void*, size_t, Stream);
  Result (*to_host)(void*, Pointer, size_t, Stream);
  Result (*on_device)(Pointer, Pointer, size_t, Stream);
  Result (*fill)(Pointer, unsigned, size_t, Stream);  // the size counts 32-bit words
  Result (*memory_allocate)(Pointer*, size_t);
  Result (*memory_free)(Pointer);
  Result (*device_memory)(size_t*, Device);
  Result (*granularity)(size_t*, const MemoryKind*, int);
  Result (*addresses_reserve)(Pointer*, size_t, size_t, Pointer, unsigned long long);
  Result (*addresses_free)(Pointer, size_t);
  Result (*memory_create)(Memory*, size_t, const MemoryKind*, unsigned long long);
  Result (*memory_release)(Memory);
  Result (*memory_map)(Pointer, size_t, size_t, Memory, unsigned long long);
  Result (*memory_unmap)(Pointer, size_t);
  Result (*memory_access)(Pointer, size_t, const Access*, size_t);
  Result (*host_allocate)(void**, size_t, unsigned);
  Result (*host_free)(void*);
  Result (*host_register)(void*, size_t, unsigned);
  Result (*host_unregister)(void*);
  Result (*host_address)(Pointer*, void*, unsigned);  // cuMemHostGetDevicePointer
  Result (*module_load)(Module*, const void*);
  Result (*module_unload)(Module);
  Result (*module_function)(Function*, Module, const char*);
  Result (*launch)(Function, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, unsigned, Stream, void**,
                   void**);
};

// Throws Failure FAILED_PRECONDITION if there is no driver.
const Driver& Load();

// Throws Failure if `result` is an error. `what` describes the operation.
void Check(Result result, const char* what);

// For example 'NVIDIA H200'.
inline std::string DeviceName() {
  Device gpu = 0;
  char name[256] = "";
  Check(Load().device_get(&gpu, 0), "querying the GPU name");
  Check(Load().device_name(name, sizeof(name), gpu), "querying the GPU name");
  return name;
}

// Compiles CUDA source for the given compute capability. Throws Failure with the compiler log.
std::string Compile(const char* source, int major, int minor);

}  // namespace hayate::cuda
