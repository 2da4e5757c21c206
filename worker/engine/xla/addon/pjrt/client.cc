#include "pjrt/client.h"

#include <chrono>

namespace hayate {
namespace {

template <typename T>
T& Lookup(std::unordered_map<Id, T>& table, Id id, const char* kind) {
  const auto entry = table.find(id);
  if (entry == table.end()) ThrowInvalidArgument(std::string("unknown ") + kind + " " + std::to_string(id));
  return entry->second;
}

}  // namespace

Client::~Client() {
  Synchronize();
  for (const auto& [id, transfer] : transfers_) transfer.AwaitIgnoringError();
  while (!buffers_.empty()) Destroy(buffers_.begin()->first);
  try {
    for (void* const memory : pinned_) PJRT_CALL(plugin, Client_DmaUnmap, .client = plugin.client, .data = memory);
  } catch (const Failure&) {
    // Ignore the error, because every driver call fails after a device failure.
  }
}

Id Client::StartCompile(std::string text, std::string options) {
  compilations_[next_id_] = Executable::Compile(plugin, std::move(text), std::move(options));
  return next_id_++;
}

bool Client::IsCompiled(Id compilation) {
  return Lookup(compilations_, compilation, "compilation").wait_for(std::chrono::seconds(0)) ==
         std::future_status::ready;
}

void Client::FinishCompile(Id compilation) {
  Executable::Future future = std::move(Lookup(compilations_, compilation, "compilation"));
  compilations_.erase(compilation);
  executables_.emplace(compilation, future.get());
}

Id Client::Deserialize(std::string_view bytes) {
  executables_.emplace(next_id_, Executable::Deserialize(plugin, bytes));
  return next_id_++;
}

const Executable& Client::executable(Id id) { return *Lookup(executables_, id, "executable"); }

void Client::Unload(Id id) {
  Synchronize();
  executables_.erase(id);
}

Id Client::Execute(Id id, std::span<const double> parameters) {
  const Executable& program = executable(id);
  std::vector<PJRT_Buffer*> inputs(parameters.size()), outputs(program.outputs());
  for (size_t i = 0; i < inputs.size(); i++) inputs[i] = Lookup(buffers_, static_cast<Id>(parameters[i]), "buffer");
  PJRT_Buffer* const* const input_list = inputs.data();
  PJRT_Buffer** const output_list = outputs.data();
  Padded<PJRT_ExecuteOptions> options{{.struct_size = PJRT_ExecuteOptions_STRUCT_SIZE}};
  PJRT_Event* done = nullptr;
  PJRT_CALL(plugin, LoadedExecutable_Execute, .executable = program.loaded(), .options = &options.value,
            .argument_lists = &input_list, .num_devices = 1, .num_args = inputs.size(), .output_lists = &output_list,
            .device_complete_events = plugin.is_gpu ? nullptr : &done);
  if (done != nullptr) executions_.emplace_back(plugin, done);
  while (!executions_.empty() && executions_.front().IsReady()) executions_.pop_front();
  const Id first = next_id_;
  for (PJRT_Buffer* const output : outputs) Adopt(output);
  return first;
}

void Client::Synchronize() {
  if (plugin.compute_stream != nullptr) cuda::Load().stream_synchronize(plugin.compute_stream);
  for (const Event& execution : executions_) execution.AwaitIgnoringError();
  executions_.clear();
}

Id Client::Upload(const void* data, const BufferType& type) {
  const auto result =
      PJRT_CALL(plugin, Client_BufferFromHostBuffer, .client = plugin.client, .data = data, .type = type.element,
                .dims = type.shape.data(), .num_dims = type.shape.size(),
                .host_buffer_semantics = PJRT_HostBufferSemantics_kImmutableOnlyDuringCall, .device = plugin.device);
  PJRT_CALL(plugin, Event_Destroy, .event = result.done_with_host_buffer);
  return Adopt(result.buffer);
}

Id Client::Allocate(int64_t bytes) {
  PJRT_Memory* const memory = PJRT_CALL(plugin, Device_DefaultMemory, .device = plugin.device).memory;
  const auto result = PJRT_CALL(plugin, Client_CreateUninitializedBuffer, .client = plugin.client, .shape_dims = &bytes,
                                .shape_num_dims = 1, .shape_element_type = PJRT_Buffer_Type_U8, .device = plugin.device,
                                .memory = memory);
  const Id buffer = Adopt(result.buffer);
  AwaitReady(buffer);
  return buffer;
}

Id Client::View(void* address, const BufferType& type) {
  const auto keep_memory = [](void*, void*) {};
  const auto result =
      PJRT_CALL(plugin, Client_CreateViewOfDeviceBuffer, .client = plugin.client, .device_buffer_ptr = address,
                .dims = type.shape.data(), .num_dims = type.shape.size(), .element_type = type.element,
                .device = plugin.device, .on_delete_callback = keep_memory);
  return Adopt(result.buffer);
}

Id Client::Download(Id buffer, std::span<char> target) {
  // An empty `target` may have a null pointer, which PJRT treats as a query for the size. Pass a dummy address instead.
  static char empty;
  const auto result = PJRT_CALL(plugin, Buffer_ToHostBuffer, .src = Lookup(buffers_, buffer, "buffer"),
                                .dst = target.empty() ? &empty : target.data(), .dst_size = target.size());
  transfers_.try_emplace(next_id_, plugin, result.event);
  return next_id_++;
}

Id Client::Readiness(Id buffer) {
  const auto result = PJRT_CALL(plugin, Buffer_ReadyEvent, .buffer = Lookup(buffers_, buffer, "buffer"));
  transfers_.try_emplace(next_id_, plugin, result.event);
  return next_id_++;
}

bool Client::Arrived(Id transfer) { return Lookup(transfers_, transfer, "transfer").IsReady(); }

void Client::Wait(Id transfer) {
  Lookup(transfers_, transfer, "transfer").Await();
  transfers_.erase(transfer);
}

void Client::Destroy(Id buffer) {
  PJRT_CALL(plugin, Buffer_Destroy, .buffer = Lookup(buffers_, buffer, "buffer"));
  buffers_.erase(buffer);
}

void* Client::Address(Id id) {
  PJRT_Buffer* const buffer = Lookup(buffers_, id, "buffer");
  // On CPUs, wait for the buffer, because the plugin allocates an output only when its execution starts.
  if (!plugin.is_gpu) AwaitReady(id);
  return PJRT_CALL(plugin, Buffer_OpaqueDeviceMemoryDataPointer, .buffer = buffer).device_memory_ptr;
}

std::span<char> Client::HostRange(Id id, size_t offset, size_t bytes) {
  if (plugin.is_gpu) ThrowInvalidArgument("the buffer is not in host memory");
  const size_t size =
      PJRT_CALL(plugin, Buffer_OnDeviceSizeInBytes, .buffer = Lookup(buffers_, id, "buffer")).on_device_size_in_bytes;
  if (offset > size || bytes > size - offset) ThrowInvalidArgument("the range exceeds the buffer");
  Synchronize();
  return {static_cast<char*>(Address(id)) + offset, bytes};
}

void Client::AwaitReady(Id buffer) {
  Event(plugin, PJRT_CALL(plugin, Buffer_ReadyEvent, .buffer = Lookup(buffers_, buffer, "buffer")).event).Await();
}

PJRT_Device_MemoryStats_Args Client::MemoryStats() const {
  return PJRT_CALL(plugin, Device_MemoryStats, .device = plugin.device);
}

void Client::Pin(std::span<char> memory) {
  PJRT_CALL(plugin, Client_DmaMap, .client = plugin.client, .data = memory.data(), .size = memory.size());
  pinned_.push_back(memory.data());
}

Id Client::Adopt(PJRT_Buffer* buffer) {
  buffers_.emplace(next_id_, buffer);
  return next_id_++;
}

}  // namespace hayate
