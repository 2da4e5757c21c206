// Implements XlaAddon of install/xla/addon-api.ts.
#include "dynamic_library.h"
#include "environment.h"
#include "exit_guard.h"
#include "node/call.h"

namespace hayate {
namespace {

Napi::Object OpenClient(Call call) {
  Napi::Env env = call.info.Env();
  Plugin& plugin = Plugin::Open(call.text(0), {static_cast<float>(call.number(1)), call.flag(2)});
  if (plugin.is_gpu) cuda::UsePrimaryContext();
  auto* const slot = new ClientSlot(std::in_place, plugin);
  if (plugin.compute_stream != nullptr) (*slot)->OpenTimers();
  // The client's destructor waits for pending downloads, which write to JavaScript arrays. So destroy the client in a
  // cleanup hook, which runs while those arrays still exist.
  env.AddCleanupHook([slot] { delete slot; });
  const Exports exports{Napi::Object::New(env), slot};
  AddClientCalls(exports);
  const Exports all_reduce{Napi::Object::New(env), slot};
  AddAllReduceCalls(all_reduce);
  exports.object.Set("allReduce", all_reduce.object);
  return exports.object;
}

Napi::Function CompileDeviceless(Call call) {
  const Plugin& plugin = Plugin::Describe(call.text(0), call.text(1));
  const auto bytes = Executable::CompileDeviceless(plugin, call.text(2), std::string(call.bytes(3))).share();
  return Napi::Function::New(call.info.Env(), [bytes](const Napi::CallbackInfo& info) -> Napi::Value {
    if (bytes.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return info.Env().Undefined();
    try {
      return Napi::Value::From(info.Env(), bytes.get());
    } catch (...) {
      RethrowToJavaScript(info.Env());
    }
  });
}

void AddDriverCalls(const Exports& exports) {
  exports.Add("driverVersion", [](Call) {
    int version = 0;
    cuda::Check(cuda::Load().version(&version), "querying the NVIDIA driver");
    return version;
  });
  exports.Add("gpuCount", [](Call) {
    int count = 0;
    cuda::Check(cuda::Load().init(0), "initializing CUDA");
    cuda::Check(cuda::Load().device_count(&count), "initializing CUDA");
    return count;
  });
  exports.Add("gpuProperties", [](Call call) {
    const cuda::GpuProperties gpu = cuda::Properties();
    const auto properties = Napi::Object::New(call.info.Env());
    properties.Set("name", gpu.name);
    properties.Set("computeCapability", (10 * gpu.major + gpu.minor) / 10.0);
    properties.Set("memoryMiB", gpu.memory_bytes >> 20);
    properties.Set("multiprocessors", gpu.multiprocessors);
    return properties;
  });
  exports.Add("gpuFreeBytes", [](Call) { return cuda::FreeBytes(); });
  exports.Add("gpuFault", [](Call call) -> Napi::Value {
    const std::optional<std::string> fault = cuda::ContextFault();
    return fault ? Napi::String::New(call.info.Env(), *fault) : call.info.Env().Undefined();
  });
}

Napi::Object InitModule(Napi::Env env, Napi::Object object) {
  env.AddCleanupHook([] { ExitGuard::InstallHandler(); });
  const Exports exports{object};
  exports.Add("prepareExit", [](Call) { ExitGuard::InstallHandler(); });
  exports.Add("setEnvironment", [](Call call) { SetEnvironment(call.text(0), call.text(1)); });
  exports.Add("loadLibrary", [](Call call) { const DynamicLibrary library(call.text(0), "a CUDA library"); });
  exports.Add("loadPlugin",
              [](Call call) { return LoadPjrtApi(call.text(0), call.flag(1))->pjrt_api_version.minor_version; });
  exports.Add("open", [](Call call) { return OpenClient(call); });
  exports.Add("compileDeviceless", [](Call call) { return CompileDeviceless(call); });
  AddCrashCalls(exports);
  AddDriverCalls(exports);
  AddCudaLibraryCalls(exports);
  return object;
}

}  // namespace
}  // namespace hayate

using hayate::InitModule;
NODE_API_MODULE(hayate_xla, InitModule)
