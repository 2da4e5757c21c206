#include "cuda/driver.h"

#include <atomic>
#include <chrono>
#include <future>
#include <thread>

#include "dynamic_library.h"
#include "exit_guard.h"
#include "failure.h"

namespace hayate::cuda {
namespace {

constexpr std::chrono::seconds kFaultQueryTimeout{1};

std::atomic<bool> has_primary_context = false;

Driver FindAll() {
  const DynamicLibrary library("libcuda.so.1", "the NVIDIA driver");
  Driver d{};
  library.Find("cuInit", &d.init);
  library.Find("cuDriverGetVersion", &d.version);
  library.Find("cuDeviceGetCount", &d.device_count);
  library.Find("cuDeviceGet", &d.device_get);
  library.Find("cuDeviceGetName", &d.device_name);
  library.Find("cuDeviceGetAttribute", &d.device_attribute);
  library.Find("cuDevicePrimaryCtxRetain", &d.primary_context);
  library.Find("cuCtxSetCurrent", &d.set_context);
  library.Find("cuGetErrorString", &d.error_text);
  library.Find("cuCtxGetStreamPriorityRange", &d.priority_range);
  library.Find("cuStreamCreateWithPriority", &d.stream_create);
  library.Find("cuStreamDestroy_v2", &d.stream_destroy);
  library.Find("cuStreamWaitEvent", &d.stream_wait);
  library.Find("cuStreamQuery", &d.stream_query);
  library.Find("cuStreamSynchronize", &d.stream_synchronize);
  library.Find("cuEventCreate", &d.event_create);
  library.Find("cuEventDestroy_v2", &d.event_destroy);
  library.Find("cuEventRecord", &d.event_record);
  library.Find("cuEventQuery", &d.event_query);
  library.Find("cuEventSynchronize", &d.event_synchronize);
  library.Find("cuEventElapsedTime", &d.event_elapsed);
  library.Find("cuMemcpyHtoDAsync_v2", &d.to_device);
  library.Find("cuMemcpyDtoHAsync_v2", &d.to_host);
  library.Find("cuMemsetD32Async", &d.fill);
  library.Find("cuMemGetInfo_v2", &d.memory_info);
  library.Find("cuDeviceTotalMem_v2", &d.device_memory);
  library.Find("cuMemHostAlloc", &d.host_allocate);
  library.Find("cuMemFreeHost", &d.host_free);
  return d;
}

std::string TextOf(Result result) {
  const char* text = nullptr;
  Load().error_text(result, &text);
  return text == nullptr ? "CUDA error " + std::to_string(result) : text;
}

// Once a context has faulted, every call on that context returns the fault. The null stream is the default stream.
Result QueryPrimaryContext() {
  const ExitGuard guard;
  const Result result = Load().set_context(PrimaryContext());
  return result == kSuccess ? Load().stream_query(nullptr) : result;
}

}  // namespace

const Driver& Load() {
  static const Driver driver = FindAll();
  return driver;
}

void Check(Result result, const char* what) {
  if (result == kSuccess) return;
  const Code code = result == 2 ? Code::kResourceExhausted : Code::kInternal;  // CUDA_ERROR_OUT_OF_MEMORY
  throw Failure(code, std::string(what) + ": " + TextOf(result));
}

GpuProperties Properties() {
  const char* const what = "querying the GPU";
  Device gpu = 0;
  char name[256] = "";
  Check(Load().device_get(&gpu, 0), what);
  Check(Load().device_name(name, sizeof(name), gpu), what);
  GpuProperties properties{name};
  Check(Load().device_attribute(&properties.major, kMajor, gpu), what);
  Check(Load().device_attribute(&properties.minor, kMinor, gpu), what);
  Check(Load().device_attribute(&properties.multiprocessors, kMultiprocessorCount, gpu), what);
  Check(Load().device_memory(&properties.memory_bytes, gpu), what);
  return properties;
}

Context PrimaryContext() {
  static const Context context = [] {
    Device gpu = 0;
    Context retained = nullptr;
    Check(Load().device_get(&gpu, 0), "opening the GPU");
    Check(Load().primary_context(&retained, gpu), "opening the GPU");
    has_primary_context = true;
    return retained;
  }();
  return context;
}

void UsePrimaryContext() { Check(Load().set_context(PrimaryContext()), "opening the GPU"); }

size_t FreeBytes() {
  UsePrimaryContext();
  size_t free = 0;
  size_t total = 0;
  Check(Load().memory_info(&free, &total), "querying the GPU's memory");
  return free;
}

std::optional<std::string> ContextFault() {
  if (!has_primary_context) return std::nullopt;
  // The query runs on a thread of its own, because the driver blocks all other calls while XLA loads a kernel. That
  // load can wait forever, for a collective whose peer is lost.
  std::packaged_task<Result()> query(QueryPrimaryContext);
  std::future<Result> answer = query.get_future();
  std::thread(std::move(query)).detach();
  if (answer.wait_for(kFaultQueryTimeout) != std::future_status::ready) return std::nullopt;
  const Result result = answer.get();
  if (result == kSuccess || result == kNotReady) return std::nullopt;
  return TextOf(result);
}

}  // namespace hayate::cuda
