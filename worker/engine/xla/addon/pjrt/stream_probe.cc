#include "pjrt/stream_probe.h"

#include <string_view>
#include <utility>

#include "failure.h"
#include "xla/ffi/api/c_api.h"

namespace hayate {
namespace {

// These structs mirror pjrt_c_api_ffi_extension.h, because no Python wheel ships that header.
struct RegisterHandlerArgs {
  size_t struct_size;
  const char* target;
  size_t target_size;
  XLA_FFI_Handler* handler;
  const char* platform;
  size_t platform_size;
  XLA_FFI_Handler_Traits traits;
};
struct FfiExtension {
  PJRT_Extension_Base base;
  void* register_type;
  void* add_user_data;
  PJRT_Error* (*register_handler)(RegisterHandlerArgs*);
};

// Do not declare the probe compatible with command buffers (CUDA graphs). Otherwise XLA could give the probe the stream
// that captures a CUDA graph, instead of the compute stream.
constexpr XLA_FFI_Handler_Traits kProbeTraits = 0;

thread_local cuda::Stream probed_stream = nullptr;

XLA_FFI_Error* ProbeStream(XLA_FFI_CallFrame* frame) {
  if (frame->extension_start != nullptr && frame->extension_start->type == XLA_FFI_Extension_Metadata) {
    XLA_FFI_Metadata* const metadata = reinterpret_cast<XLA_FFI_Metadata_Extension*>(frame->extension_start)->metadata;
    metadata->api_version = frame->api->api_version;
    metadata->traits = kProbeTraits;
    return nullptr;
  }
  XLA_FFI_Stream_Get_Args args{.struct_size = XLA_FFI_Stream_Get_Args_STRUCT_SIZE, .ctx = frame->ctx};
  XLA_FFI_Error* const error = frame->api->XLA_FFI_Stream_Get(&args);
  probed_stream = args.stream;
  return error;
}

}  // namespace

PJRT_Error* RegisterStreamProbe(const PJRT_Extension_Base* ffi_extension) {
  if (ffi_extension == nullptr || ffi_extension->struct_size < sizeof(FfiExtension)) {
    throw Failure(Code::kFailedPrecondition, "the plugin cannot register FFI handlers");
  }
  constexpr std::string_view target = "hayate_stream_probe", platform = "CUDA";
  RegisterHandlerArgs args{sizeof(args),    target.data(),   target.size(), ProbeStream,
                           platform.data(), platform.size(), kProbeTraits};
  return reinterpret_cast<const FfiExtension*>(ffi_extension)->register_handler(&args);
}

cuda::Stream TakeProbedStream() {
  if (probed_stream == nullptr) {
    throw Failure(Code::kFailedPrecondition, "the plugin does not enqueue executions on the calling thread");
  }
  return std::exchange(probed_stream, nullptr);
}

}  // namespace hayate
