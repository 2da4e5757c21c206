// The subset of the CUDA driver API that the engine uses. The driver is loaded on first use. The addon can therefore be
// built without the CUDA toolkit, and loaded without a driver.
#pragma once

#include <cstddef>
#include <optional>
#include <string>

namespace hayate::cuda {

using Result = int;
using Device = int;
using Context = void*;
using Stream = void*;
using Event = void*;
using Pointer = unsigned long long;

inline constexpr int kSuccess = 0;
inline constexpr int kNotReady = 600;
inline constexpr unsigned kStreamNonBlocking = 1;
inline constexpr unsigned kEventDisableTiming = 2;
inline constexpr unsigned kHostPortable = 1;
inline constexpr int kMultiprocessorCount = 16;
inline constexpr int kMajor = 75, kMinor = 76;

struct Driver {
  Result (*init)(unsigned);
  Result (*version)(int*);
  Result (*device_count)(int*);
  Result (*device_get)(Device*, int);
  Result (*device_name)(char*, int, Device);
  Result (*device_attribute)(int*, int, Device);
  Result (*primary_context)(Context*, Device);
  Result (*set_context)(Context);
  Result (*error_text)(Result, const char**);
  Result (*priority_range)(int*, int*);
  Result (*stream_create)(Stream*, unsigned, int);
  Result (*stream_destroy)(Stream);
  Result (*stream_wait)(Stream, Event, unsigned);
  Result (*stream_query)(Stream);
  Result (*stream_synchronize)(Stream);
  Result (*event_create)(Event*, unsigned);
  Result (*event_destroy)(Event);
  Result (*event_record)(Event, Stream);
  Result (*event_query)(Event);
  Result (*event_synchronize)(Event);
  Result (*event_elapsed)(float*, Event, Event);
  Result (*to_device)(Pointer, const void*, size_t, Stream);
  Result (*to_host)(void*, Pointer, size_t, Stream);
  Result (*fill)(Pointer, unsigned, size_t, Stream);  // the size counts 32-bit words
  Result (*memory_info)(size_t* free, size_t* total);
  Result (*device_memory)(size_t*, Device);
  Result (*host_allocate)(void**, size_t, unsigned);
  Result (*host_free)(void*);
};

// Throws Failure FAILED_PRECONDITION if there is no driver.
const Driver& Load();

// Throws Failure if `result` is an error. `what` describes the operation.
void Check(Result result, const char* what);

struct GpuProperties {
  std::string name;
  int major, minor;
  size_t memory_bytes;
  int multiprocessors;
};

GpuProperties Properties();

// The first visible GPU's primary context, which XLA also uses.
Context PrimaryContext();
void UsePrimaryContext();

// Returns the free GPU memory. Creates the primary context first, and that context itself uses some memory.
size_t FreeBytes();

// Returns the driver's error if the primary context has faulted, such as after an illegal memory access or an
// uncorrectable ECC error. Never creates the context, and never waits for the GPU's work. If the driver itself does not
// answer within a second, the context counts as sound.
std::optional<std::string> ContextFault();

}  // namespace hayate::cuda
