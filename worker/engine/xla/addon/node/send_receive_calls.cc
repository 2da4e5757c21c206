// Implements NativeSendReceive of install/xla/addon-api.ts.
#include <cstring>

#include "cuda/nvrtc.h"
#include "node/call.h"

namespace hayate::send_receive {
namespace {

GpuAllReduce& AllReduceOf(Call call) {
  ClientState& state = call.state();
  if (!state.send_receive) state.send_receive.emplace(state.client.plugin.compute_stream);
  return *state.send_receive;
}

void ConnectRanks(Call call) {
  const std::span<char> unique_id = call.span(2);
  const int64_t rank = call.integer(3), world_size = call.integer(4);
  const std::span<int32_t> cancelled = call.span<int32_t>(5);
  if (unique_id.size() != sizeof(UniqueIds))
    ThrowInvalidArgument("the NCCL unique id must have " + std::to_string(sizeof(UniqueIds)) + " bytes");
  if (world_size < 1 || world_size > kMaxRanks)
    ThrowInvalidArgument("the world size must be from 1 to " + std::to_string(kMaxRanks));
  if (rank < 0 || rank >= world_size) ThrowInvalidArgument("there is no rank " + std::to_string(rank));
  if (cancelled.empty()) ThrowInvalidArgument("the cancellation flag is empty");
  AllReduceMembership membership{.rank = static_cast<int>(rank),
                                 .world_size = static_cast<int>(world_size),
                                 .cancelled = cancelled.data(),
                                 .timeout = std::chrono::milliseconds(call.integer(6))};
  std::memcpy(&membership.unique_id, unique_id.data(), unique_id.size());
  AllReduceOf(call).Connect(nccl::Load(call.text(0)), membership, std::string(call.bytes(1)));
}

Napi::Value StartBucket(Call call) {
  const Gradients gradients{reinterpret_cast<char*>(call.integer(1)),
                            call.flag(2) ? GradientType::kBFloat16 : GradientType::kFloat32};
  if (!call.flag(3)) {
    AllReduceOf(call).Start(call.integer(0), gradients, {});
    return call.info.Env().Undefined();
  }
  BucketTimes times;
  const auto marks = Napi::Object::New(call.info.Env());
  marks.Set("started", call.clock().Reserve(&times.began));
  marks.Set("ended", call.clock().Reserve(&times.added));
  AllReduceOf(call).Start(call.integer(0), gradients, times);
  return marks;
}

}  // namespace

void AddCalls(const Exports& exports) {
  exports.Add("connect", [](Call call) { ConnectRanks(call); });
  exports.Add("prepare", [](Call call) {
    const auto size = [&](size_t at) { return static_cast<size_t>(call.integer(at)); };
    const Arena::Sizes sizes{size(1), {size(2), size(3)}};
    return reinterpret_cast<uintptr_t>(AllReduceOf(call).Prepare(call.span<double>(0), sizes, call.flag(4)));
  });
  exports.Add("start", [](Call call) { return StartBucket(call); });
  exports.Add("join", [](Call call) { AllReduceOf(call).Join(call.integer(0)); });
  exports.Add("startFromHost",
              [](Call call) { AllReduceOf(call).ranks().StartFromHost(call.integer(0), call.span(1)); });
  exports.Add("awaitOnHost", [](Call call) { AllReduceOf(call).ranks().AwaitOnHost(call.integer(0), call.span(1)); });
  exports.Add("waitedMs", [](Call call) { return AllReduceOf(call).Waited(); });
  exports.Add("check", [](Call call) { AllReduceOf(call).ranks().ThrowIfFailed(); });
  exports.Add("hasWindows", [](Call call) { return AllReduceOf(call).HasWindows(); });
  exports.Add("close", [](Call call) {
    if (call.slot()) call.state().send_receive.reset();
  });
}

void AddLibraryCalls(const Exports& exports) {
  exports.Add("compileCubin",
              [](Call call) { return call.Copy(cuda::CompileCubin(call.text(0), call.text(1), call.integer(2))); });
  exports.Add("ncclUniqueIds", [](Call call) {
    const UniqueIds ids = GpuAllReduce::GetUniqueId(nccl::Load(call.text(0)));
    return call.Copy({reinterpret_cast<const char*>(&ids), sizeof(ids)});
  });
}

}  // namespace hayate::send_receive
