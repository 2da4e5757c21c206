// The arithmetic of the emulated GPU, which XLA's CPU plugin does.
#pragma once

#include <dlfcn.h>
#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <memory>
#include <sstream>

#include "signature.h"

// What the emulated plugin throws, and its C API returns.
struct PJRT_Error {
  PJRT_Error_Code code;
  std::string message;
};

namespace emulated {

class CpuPlugin {
 public:
  CpuPlugin();

  // Throws PJRT_Error.
  template <typename Args>
  Args Invoke(PJRT_Error* (*function)(Args*), Args args) const {
    PJRT_Error* const error = function(&args);
    if (error == nullptr) return args;
    PJRT_Error_Message_Args message{.struct_size = PJRT_Error_Message_Args_STRUCT_SIZE, .error = error};
    api->PJRT_Error_Message(&message);
    PJRT_Error_GetCode_Args code{.struct_size = PJRT_Error_GetCode_Args_STRUCT_SIZE, .error = error};
    api->PJRT_Error_GetCode(&code);
    const PJRT_Error copy{code.code, {message.message, message.message_size}};
    PJRT_Error_Destroy_Args destroy{.struct_size = PJRT_Error_Destroy_Args_STRUCT_SIZE, .error = error};
    api->PJRT_Error_Destroy(&destroy);
    throw copy;
  }

  const PJRT_Api* api;
  PJRT_Client* client;
  PJRT_Device* device;
};

#define CPU_CALL(cpu, name, ...) \
  (cpu).Invoke((cpu).api->PJRT_##name, PJRT_##name##_Args{.struct_size = PJRT_##name##_Args_STRUCT_SIZE, __VA_ARGS__})

inline CpuPlugin::CpuPlugin() {
  void* const library = dlopen(TextSetting("EMULATED_GPU_CPU_PLUGIN").c_str(), RTLD_NOW | RTLD_LOCAL);
  if (library == nullptr) Reject(dlerror());
  api = reinterpret_cast<const PJRT_Api* (*)()>(dlsym(library, "GetPjrtApi"))();
  CPU_CALL(*this, Plugin_Initialize);
  client = CPU_CALL(*this, Client_Create).client;
  device = CPU_CALL(*this, Client_AddressableDevices, .client = client).addressable_devices[0];
}

inline const CpuPlugin& Cpu() {
  static const CpuPlugin cpu;
  return cpu;
}

// A module, compiled for the CPU.
class Kernel {
 public:
  // Equal modules share a kernel. Throws PJRT_Error if the module does not compile.
  static std::shared_ptr<const Kernel> Of(const std::string& module) {
    static std::mutex mutex;
    static auto& kernels = *new std::map<std::string, std::weak_ptr<const Kernel>>;
    const std::string key = std::to_string(std::hash<std::string>()(module)) + "-" + std::to_string(module.size());
    std::unique_lock lock(mutex);
    if (const auto known = kernels[key].lock()) return known;
    lock.unlock();
    PJRT_LoadedExecutable* const loaded = LoadOrCompile(module, key);
    const std::shared_ptr<const Kernel> kernel(new Kernel(loaded, ParseSignature(module)));
    lock.lock();
    kernels[key] = kernel;
    return kernel;
  }

  ~Kernel() { CPU_CALL(Cpu(), LoadedExecutable_Destroy, .executable = loaded_); }

  // Blocks until the results are at their addresses, which may be those of parameters.
  void Run(const std::vector<char*>& parameters, const std::vector<char*>& results) const try {
    std::vector<PJRT_Buffer*> inputs, outputs(results.size());
    for (size_t at = 0; at < parameters.size(); at++) inputs.push_back(Copy(parameters[at], signature.parameters[at]));
    PJRT_Buffer* const* const input_list = inputs.data();
    PJRT_Buffer** const output_list = outputs.data();
    PJRT_ExecuteOptions options{.struct_size = PJRT_ExecuteOptions_STRUCT_SIZE};
    PJRT_Event* done = nullptr;
    CPU_CALL(Cpu(), LoadedExecutable_Execute, .executable = loaded_, .options = &options, .argument_lists = &input_list,
             .num_devices = 1, .num_args = inputs.size(), .output_lists = &output_list,
             .device_complete_events = &done);
    Await(done);
    for (size_t at = 0; at < results.size(); at++) {
      Await(CPU_CALL(Cpu(), Buffer_ReadyEvent, .buffer = outputs[at]).event);
      const auto output = CPU_CALL(Cpu(), Buffer_OpaqueDeviceMemoryDataPointer, .buffer = outputs[at]);
      std::copy_n(static_cast<char*>(output.device_memory_ptr), signature.results[at].bytes(), results[at]);
    }
    for (PJRT_Buffer* const buffer : inputs) CPU_CALL(Cpu(), Buffer_Destroy, .buffer = buffer);
    for (PJRT_Buffer* const buffer : outputs) CPU_CALL(Cpu(), Buffer_Destroy, .buffer = buffer);
  } catch (const PJRT_Error& error) {
    Reject(error.message);
  }

  const Signature signature;
  const int64_t temp_bytes;

 private:
  Kernel(PJRT_LoadedExecutable* loaded, Signature signature)
      : signature(std::move(signature)),
        temp_bytes(CPU_CALL(Cpu(), Executable_GetCompiledMemoryStats, .executable = ExecutableOf(loaded).get())
                       .temp_size_in_bytes),
        loaded_(loaded) {}

  static std::shared_ptr<PJRT_Executable> ExecutableOf(PJRT_LoadedExecutable* loaded) {
    return {CPU_CALL(Cpu(), LoadedExecutable_GetExecutable, .loaded_executable = loaded).executable,
            [](PJRT_Executable* executable) { CPU_CALL(Cpu(), Executable_Destroy, .executable = executable); }};
  }

  // The older emitters, which XLA_FLAGS selects, do not always round to the nearest number of FP8.
  static bool NeedsFusionEmitters(const std::string& module) { return module.find("f8E4M3FN") != std::string::npos; }

  static PJRT_LoadedExecutable* Compile(std::string module) {
    // A CompileOptionsProto for one replica and one partition. XLA_FLAGS has the other options.
    constexpr std::string_view kOptions = "\x1a\x04\x20\x01\x28\x01", kFormat = "mlir";
    constexpr std::string_view kFusionEmitters = "\x3a\x21\x0a\x1bxla_cpu_use_fusion_emitters\x12\x02\x10\x01";
    std::string options(kOptions);
    if (NeedsFusionEmitters(module)) options += kFusionEmitters;
    const PJRT_Program program{.struct_size = PJRT_Program_STRUCT_SIZE,
                               .code = module.data(),
                               .code_size = module.size(),
                               .format = kFormat.data(),
                               .format_size = kFormat.size()};
    return CPU_CALL(Cpu(), Client_Compile, .client = Cpu().client, .program = &program,
                    .compile_options = options.data(), .compile_options_size = options.size())
        .executable;
  }

  // Compiling would take most of the time of a test, so all processes share a cache, and one of them compiles.
  static PJRT_LoadedExecutable* LoadOrCompile(const std::string& module, const std::string& key) {
    const std::string file =
        TextSetting("EMULATED_GPU_KERNELS") + "/" + key + (NeedsFusionEmitters(module) ? "-fusion-emitters" : "");
    const std::unique_ptr<FILE, int (*)(FILE*)> lock(std::fopen((file + ".lock").c_str(), "we"), std::fclose);
    if (lock == nullptr) Reject("cannot write to " + file);
    flock(fileno(lock.get()), LOCK_EX);
    if (std::ostringstream cached; cached << std::ifstream(file, std::ios::binary).rdbuf()) {
      flock(fileno(lock.get()), LOCK_UN);
      return CPU_CALL(Cpu(), Executable_DeserializeAndLoad, .client = Cpu().client,
                      .serialized_executable = cached.view().data(), .serialized_executable_size = cached.view().size())
          .loaded_executable;
    }
    PJRT_LoadedExecutable* const loaded = Compile(module);
    const auto result = CPU_CALL(Cpu(), Executable_Serialize, .executable = ExecutableOf(loaded).get());
    const std::string partial = file + ".partial";
    if (std::ofstream(partial, std::ios::binary).write(result.serialized_bytes, result.serialized_bytes_size).flush())
      std::filesystem::rename(partial, file);
    result.serialized_executable_deleter(result.serialized_executable);
    return loaded;
  }

  static void Await(PJRT_Event* event) {
    CPU_CALL(Cpu(), Event_Await, .event = event);
    CPU_CALL(Cpu(), Event_Destroy, .event = event);
  }

  static PJRT_Buffer* Copy(const char* address, const TensorType& type) {
    const auto result =
        CPU_CALL(Cpu(), Client_BufferFromHostBuffer, .client = Cpu().client, .data = address, .type = type.element,
                 .dims = type.shape.data(), .num_dims = type.shape.size(),
                 .host_buffer_semantics = PJRT_HostBufferSemantics_kImmutableOnlyDuringCall, .device = Cpu().device);
    Await(result.done_with_host_buffer);
    return result.buffer;
  }

  PJRT_LoadedExecutable* const loaded_;
};

}  // namespace emulated
