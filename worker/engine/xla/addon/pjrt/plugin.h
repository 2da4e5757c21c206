// Loads a PJRT plugin and calls its C API: https://openxla.org/xla/pjrt
#pragma once

#include <atomic>
#include <string>

#include "cuda/driver.h"
#include "pjrt_c_api.h"

namespace hayate {

// Pads an argument struct, because a newer plugin may access fields that were appended after this header's version.
template <typename T>
struct Padded {
  T value;
  char appended[256] = {};
};

// The memory from which XLA allocates on a GPU.
struct Pool {
  // The pool's share of the GPU's memory. 0 selects the CPU instead of a GPU.
  float memory_fraction;
  // Whether the pool takes its whole share at once. Otherwise it grows in regions of doubling size.
  bool is_fixed;
};

// A PJRT plugin and the client for its first device. Creating a client takes seconds on a GPU, so all threads share one
// client until the process exits.
class Plugin {
 public:
  // Opens the plugin. Only the first call in a process configures the memory pool; later calls ignore `pool`.
  static Plugin& Open(const std::string& file, Pool pool);
  // Loads a plugin without a client, so that code can be compiled without a GPU driver. `target_config` is a
  // GpuTargetConfigProto in text format.
  static Plugin& Describe(const std::string& file, const std::string& target_config);

  // Throws `error`, if any, as a Failure.
  void Check(PJRT_Error* error) const;

  template <typename Args>
  Args Invoke(PJRT_Error* (*function)(Args*), const Args& args) const {
    Padded<Args> padded{args};
    Check(function(&padded.value));
    return padded.value;
  }

  // Does nothing if the plugin cannot clear its memory statistics.
  void ClearMemoryStats() const;

  const bool is_gpu;
  const PJRT_Api* const api;
  PJRT_Client* client = nullptr;
  PJRT_Device* device = nullptr;
  PJRT_TopologyDescription* topology = nullptr;
  // The CUDA stream that XLA computes on. Null until warmUpGpu (pjrt/gpu.ts) has found the stream.
  std::atomic<cuda::Stream> compute_stream{nullptr};

 private:
  Plugin(const std::string& file, bool is_gpu);
  void CreateClient(Pool pool);
};

// Loads a plugin without opening a device. Throws Failure FAILED_PRECONDITION if the plugin is incompatible.
const PJRT_Api* LoadPjrtApi(const std::string& file, bool is_gpu);

// Null if the plugin lacks the extension.
const PJRT_Extension_Base* FindExtension(const PJRT_Api* api, PJRT_Extension_Type type);

// Calls PJRT_<name> with the given designated initializers, and returns the argument struct with its outputs.
#define PJRT_CALL(plugin, name, ...)         \
  (plugin).Invoke((plugin).api->PJRT_##name, \
                  PJRT_##name##_Args{.struct_size = PJRT_##name##_Args_STRUCT_SIZE, __VA_ARGS__})

}  // namespace hayate
