// The part of the PJRT C API that the addon uses, as XLA's CUDA plugin implements it. The other functions are null.
#pragma once

#include "client.h"
#include "xla/ffi/api/c_api.h"

struct PJRT_Device {
  PJRT_Client* client;
};
struct PJRT_Client : emulated::Client {
  using Client::Client;
  PJRT_Device device{this};
  PJRT_Device* const devices[1] = {&device};
};
struct PJRT_Event {
  emulated::Fence fence;
};
// Serializes to its text, so that a process with the same cache of kernels can load it.
struct PJRT_Executable {
  std::string module;
  std::shared_ptr<const emulated::Kernel> kernel;
};
struct PJRT_SerializedExecutable {
  std::string bytes;
};

namespace emulated {

// See pjrt_c_api_ffi_extension.h.
struct RegisterHandlerArgs {
  size_t struct_size;
  const char* target;
  size_t target_size;
  XLA_FFI_Handler* handler;
};
struct FfiExtension {
  PJRT_Extension_Base base;
  void* register_type;
  void* add_user_data;
  PJRT_Error* (*register_handler)(RegisterHandlerArgs*);
};

// The only custom call that is emulated. It returns its operand.
inline constexpr std::string_view kStreamProbe = "hayate_stream_probe";
inline std::atomic<XLA_FFI_Handler*> stream_probe = nullptr;

inline PJRT_Error* RegisterHandler(RegisterHandlerArgs* args) {
  if (std::string_view(args->target, args->target_size) != kStreamProbe) Reject("an unknown FFI handler");
  return stream_probe = args->handler, nullptr;
}

inline void CallStreamProbe(void* stream) {
  XLA_FFI_Api api{};
  api.XLA_FFI_Stream_Get = [](XLA_FFI_Stream_Get_Args* args) -> XLA_FFI_Error* {
    return args->stream = args->ctx, nullptr;
  };
  XLA_FFI_CallFrame frame{.api = &api, .ctx = static_cast<XLA_FFI_InvokeContext*>(stream)};
  stream_probe.load()(&frame);
}

inline bool IsStreamProbe(const std::string& module) { return module.find(kStreamProbe) != std::string::npos; }

inline PJRT_LoadedExecutable* LoadModule(PJRT_Client* client, const std::string& module) {
  if (module.find("__cudnn$") != std::string::npos)
    throw PJRT_Error{PJRT_Error_Code_UNIMPLEMENTED, "the emulated GPU has no cuDNN"};
  if (module.find("tt.func") != std::string::npos)
    throw PJRT_Error{PJRT_Error_Code_UNIMPLEMENTED, "the emulated GPU has no Triton"};
  const char* const identity = "func.func @main(%x: tensor<f32>) -> tensor<f32> { return %x : tensor<f32> }";
  return new PJRT_LoadedExecutable{client, module, Kernel::Of(IsStreamProbe(module) ? identity : module)};
}

inline constexpr std::string_view kSerializedPrefix = "emulated executable\n";

inline TensorType TypeOf(PJRT_Buffer_Type element, const int64_t* dims, size_t count) {
  return {element, {dims, dims + count}};
}

inline void ThrowIfFaulted(bool is_faulted) {
  if (is_faulted) throw PJRT_Error{PJRT_Error_Code_INTERNAL, std::string("CUDA_ERROR_ILLEGAL_ADDRESS: ") + kFaultText};
}

// Each overload of Serve implements the function that takes its argument. It may throw PJRT_Error.

inline void Serve(PJRT_Error_GetCode_Args& args) { args.code = args.error->code; }
inline void Serve(PJRT_Plugin_Initialize_Args&) {}

inline void Serve(PJRT_Event_Destroy_Args& args) { delete args.event; }
inline void Serve(PJRT_Event_Await_Args& args) {
  HasFaultedBefore("PJRT_Event_Await");
  Gpu().Await(args.event->fence);
  ThrowIfFaulted(has_faulted);
}
inline void Serve(PJRT_Event_IsReady_Args& args) {
  HasFaultedBefore("PJRT_Event_IsReady");
  args.is_ready = args.event->fence == nullptr || args.event->fence->is_reached;
}

inline void Serve(PJRT_Client_Create_Args& args) {
  // XLA's defaults.
  bool preallocates = true;
  double memory_fraction = 0.75;
  for (size_t at = 0; at < args.num_options; at++) {
    const PJRT_NamedValue& option = args.create_options[at];
    const std::string name(option.name, option.name_size);
    if (name == "preallocate" && option.type == PJRT_NamedValue_kBool)
      preallocates = option.bool_value;
    else if (name == "memory_fraction" && option.type == PJRT_NamedValue_kFloat)
      memory_fraction = option.float_value;
    else
      Reject("the client option " + name);
  }
  if (TextSetting("PJRT_GPU_ENABLE_ASYNC_DISPATCH") == "1") Reject("asynchronous dispatch");
  if (!RetainContext()) throw PJRT_Error{PJRT_Error_Code_INTERNAL, "CUDA_ERROR_OUT_OF_MEMORY: out of memory"};
  args.client = new PJRT_Client(Memory().total_bytes * memory_fraction, preallocates);
}
inline void Serve(PJRT_Client_AddressableDevices_Args& args) {
  args.addressable_devices = args.client->devices;
  args.num_addressable_devices = 1;
}
inline void Serve(PJRT_Client_DmaMap_Args&) {}
inline void Serve(PJRT_Client_DmaUnmap_Args&) {}

inline void Serve(PJRT_Device_DefaultMemory_Args& args) { args.memory = reinterpret_cast<PJRT_Memory*>(args.device); }
inline void Serve(PJRT_Device_MemoryStats_Args& args) {
  const Pool::Statistics statistics = args.device->client->pool.statistics();
  args.bytes_in_use = statistics.used_bytes;
  args.peak_bytes_in_use = statistics.peak_bytes;
  args.largest_alloc_size = statistics.largest_bytes;
  args.bytes_limit = statistics.limit_bytes;
  args.pool_bytes = statistics.pool_bytes;
  args.peak_bytes_in_use_is_set = args.largest_alloc_size_is_set = true;
  args.bytes_limit_is_set = args.pool_bytes_is_set = true;
}
// PJRT_Device_ClearMemoryStats is newer than the header.
struct ClearMemoryStatsArgs {
  size_t struct_size;
  PJRT_Extension_Base* extension_start;
  PJRT_Device* device;
};
inline void Serve(ClearMemoryStatsArgs& args) { args.device->client->pool.ClearStatistics(); }

inline void Serve(PJRT_Client_BufferFromHostBuffer_Args& args) {
  ThrowIfFaulted(HasFaultedBefore("PJRT_Client_BufferFromHostBuffer"));
  args.buffer = args.client->Upload(static_cast<const char*>(args.data), TypeOf(args.type, args.dims, args.num_dims));
  args.done_with_host_buffer = new PJRT_Event;
}
inline void Serve(PJRT_Client_CreateUninitializedBuffer_Args& args) {
  args.buffer = args.client->CreateUninitialized(TypeOf(args.shape_element_type, args.shape_dims, args.shape_num_dims));
}
inline void Serve(PJRT_Client_CreateViewOfDeviceBuffer_Args& args) {
  const TensorType type = TypeOf(args.element_type, args.dims, args.num_dims);
  char* const address = static_cast<char*>(args.device_buffer_ptr);
  Memory().Check(address, type.bytes(), "PJRT_Client_CreateViewOfDeviceBuffer");
  args.buffer = new PJRT_Buffer{type, std::shared_ptr<char>(address, [](char*) {})};
}

inline void Serve(PJRT_Buffer_Destroy_Args& args) { delete args.buffer; }
inline void Serve(PJRT_Buffer_OnDeviceSizeInBytes_Args& args) {
  args.on_device_size_in_bytes = args.buffer->type.bytes();
}
inline void Serve(PJRT_Buffer_ReadyEvent_Args& args) { args.event = new PJRT_Event{args.buffer->defined}; }
inline void Serve(PJRT_Buffer_OpaqueDeviceMemoryDataPointer_Args& args) {
  ThrowIfDonated(*args.buffer);
  // On an H200, executions succeeded after a fault, but their outputs were no longer at the expected address.
  const bool is_lost = HasFaultedBefore("PJRT_Buffer_OpaqueDeviceMemoryDataPointer");
  args.device_memory_ptr = is_lost ? nullptr : args.buffer->memory.get();
}
inline void Serve(PJRT_Buffer_ToHostBuffer_Args& args) {
  ThrowIfFaulted(HasFaultedBefore("PJRT_Buffer_ToHostBuffer"));
  if (args.dst_size < args.src->type.bytes())
    throw PJRT_Error{PJRT_Error_Code_INVALID_ARGUMENT, "`dst_size` must be >= the size of the buffer"};
  args.event = new PJRT_Event{Client::Download(*args.src, static_cast<char*>(args.dst))};
}

inline void Serve(PJRT_Client_Compile_Args& args) {
  ThrowIfFaulted(HasFaultedBefore("PJRT_Client_Compile"));
  std::unique_ptr<PJRT_LoadedExecutable> loaded(LoadModule(args.client, {args.program->code, args.program->code_size}));
  args.client->Autotune(loaded->module);
  args.executable = loaded.release();
}
inline void Serve(PJRT_Executable_Serialize_Args& args) {
  args.serialized_executable = new PJRT_SerializedExecutable{std::string(kSerializedPrefix) + args.executable->module};
  args.serialized_bytes = args.serialized_executable->bytes.data();
  args.serialized_bytes_size = args.serialized_executable->bytes.size();
  args.serialized_executable_deleter = [](PJRT_SerializedExecutable* serialized) { delete serialized; };
}
inline void Serve(PJRT_Executable_DeserializeAndLoad_Args& args) {
  const std::string_view bytes(args.serialized_executable, args.serialized_executable_size);
  if (!bytes.starts_with(kSerializedPrefix)) throw PJRT_Error{PJRT_Error_Code_INTERNAL, "proto deserialization failed"};
  args.loaded_executable = LoadModule(args.client, std::string(bytes.substr(kSerializedPrefix.size())));
}
inline void Serve(PJRT_Executable_Destroy_Args& args) { delete args.executable; }
inline void Serve(PJRT_Executable_NumOutputs_Args& args) {
  args.num_outputs = args.executable->kernel->signature.results.size();
}
inline void Serve(PJRT_Executable_GetCompiledMemoryStats_Args& args) {
  args.temp_size_in_bytes = args.executable->kernel->temp_bytes;
}
inline void Serve(PJRT_LoadedExecutable_Destroy_Args& args) { delete args.executable; }
inline void Serve(PJRT_LoadedExecutable_GetExecutable_Args& args) {
  args.executable = new PJRT_Executable{args.loaded_executable->module, args.loaded_executable->kernel};
}
inline void Serve(PJRT_LoadedExecutable_Execute_Args& args) {
  if (args.device_complete_events != nullptr) Reject("an execution with a completion event");
  HasFaultedBefore("PJRT_LoadedExecutable_Execute");
  DelayOneOf(256);
  PJRT_Client& client = *args.executable->client;
  if (args.executable->code == nullptr && IsStreamProbe(args.executable->module))
    CallStreamProbe(client.compute_handle);
  PJRT_Buffer* const* const inputs = args.argument_lists[0];
  std::ranges::copy(client.Execute(*args.executable, {inputs, inputs + args.num_args}), args.output_lists[0]);
}

template <typename Args>
PJRT_Error* Entry(Args* args) try {
  return Serve(*args), nullptr;
} catch (const PJRT_Error& error) {
  return new PJRT_Error(error);
}

struct Api {
  static constexpr size_t kClearMemoryStatsOffsetBytes = 0x460;

  PJRT_Api known{};
  char unknown[kClearMemoryStatsOffsetBytes - sizeof(PJRT_Api)]{};
  PJRT_Error* (*clear_memory_stats)(ClearMemoryStatsArgs*) = Entry;
};

inline Api MakeApi() {
  static PJRT_Extension_Base gpu{sizeof(gpu), PJRT_Extension_Type_Gpu_Custom_Call, nullptr};
  static FfiExtension ffi{{sizeof(ffi), PJRT_Extension_Type_FFI, &gpu}, nullptr, nullptr, RegisterHandler};
  Api all;
  PJRT_Api& api = all.known;
  api.struct_size = sizeof(Api);
  api.extension_start = &ffi.base;
  api.pjrt_api_version = {PJRT_Api_Version_STRUCT_SIZE, nullptr, PJRT_API_MAJOR, PJRT_API_MINOR};
  api.PJRT_Error_Destroy = [](PJRT_Error_Destroy_Args* args) { delete args->error; };
  api.PJRT_Error_Message = [](PJRT_Error_Message_Args* args) {
    args->message = args->error->message.data();
    args->message_size = args->error->message.size();
  };
  api.PJRT_Error_GetCode = Entry;
  api.PJRT_Plugin_Initialize = Entry;
  api.PJRT_Event_Destroy = Entry;
  api.PJRT_Event_Await = Entry;
  api.PJRT_Event_IsReady = Entry;
  api.PJRT_Client_Create = Entry;
  api.PJRT_Client_AddressableDevices = Entry;
  api.PJRT_Client_DmaMap = Entry;
  api.PJRT_Client_DmaUnmap = Entry;
  api.PJRT_Device_DefaultMemory = Entry;
  api.PJRT_Device_MemoryStats = Entry;
  api.PJRT_Client_BufferFromHostBuffer = Entry;
  api.PJRT_Client_CreateUninitializedBuffer = Entry;
  api.PJRT_Client_CreateViewOfDeviceBuffer = Entry;
  api.PJRT_Buffer_Destroy = Entry;
  api.PJRT_Buffer_OnDeviceSizeInBytes = Entry;
  api.PJRT_Buffer_ReadyEvent = Entry;
  api.PJRT_Buffer_OpaqueDeviceMemoryDataPointer = Entry;
  api.PJRT_Buffer_ToHostBuffer = Entry;
  api.PJRT_Client_Compile = Entry;
  api.PJRT_Executable_Serialize = Entry;
  api.PJRT_Executable_DeserializeAndLoad = Entry;
  api.PJRT_Executable_Destroy = Entry;
  api.PJRT_Executable_NumOutputs = Entry;
  api.PJRT_Executable_GetCompiledMemoryStats = Entry;
  api.PJRT_LoadedExecutable_Destroy = Entry;
  api.PJRT_LoadedExecutable_GetExecutable = Entry;
  api.PJRT_LoadedExecutable_Execute = Entry;
  return all;
}

extern "C" const PJRT_Api* GetPjrtApi() {
  static const Api api = MakeApi();
  return &api.known;
}

}  // namespace emulated
