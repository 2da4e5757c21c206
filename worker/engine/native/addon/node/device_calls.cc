// Bindings for device transfers, memory statistics and timing.
#include "node/call.h"

namespace hayate {

size_t CheckedByteOffset(const Context& context, TensorId tensor, int64_t first, size_t length) {
  if (context.Type(tensor) != TF_FLOAT) ThrowInvalidArgument("only floats can be sent");
  const size_t total_elements = context.Memory(tensor).bytes / sizeof(float);
  if (first < 0 || static_cast<size_t>(first) > total_elements ||
      length > total_elements - static_cast<size_t>(first)) {
    ThrowInvalidArgument(std::to_string(length) + " floats at offset " + std::to_string(first) + " are out of bounds");
  }
  return static_cast<size_t>(first) * sizeof(float);
}

namespace {

// empty(context, elements) → uninitialized float32 tensor
TensorId Empty(const Call& call) { return call.context().Allocate(TF_FLOAT, {Integer(call[1])}); }

// send(context, tensor, first, into: Float32Array) → ticket, or 0 if the copy has completed
Ticket Send(const Call& call) {
  auto into = call[3].As<Napi::Float32Array>();
  if (into.TypedArrayType() != napi_float32_array) ThrowInvalidArgument("only floats can be sent");
  const Context& context = call.context();
  const size_t skipped = CheckedByteOffset(context, call.tensor(1), Integer(call[2]), into.ElementLength());
  return context.Send(call.tensor(1), skipped, into.ByteLength(), into.Data());
}

// arrived(context, ticket) → boolean
bool Arrived(const Call& call) { return call.context().device().Arrived(static_cast<Ticket>(Integer(call[1]))); }

// wait(context, ticket)
void Wait(const Call& call) { call.context().device().Wait(static_cast<Ticket>(Integer(call[1]))); }

// pin(context, memory: TypedArray, locked: boolean)
void Pin(const Call& call) {
  Napi::Uint8Array memory = call.bytes(1);
  Device& device = call.context().device();
  if (Boolean(call[2])) {
    device.Pin(memory.Data(), memory.ByteLength());
  } else {
    device.Unpin(memory.Data());
  }
}

// failed(context) → tag, see Device::Failed
int Failed(const Call& call) { return call.context().device().Failed(); }

// memory(context, resetPeak: boolean) → GPU bytes: in use, peak, limit, largest, reserved
std::vector<int64_t> Memory(const Call& call) {
  Device& device = call.context().device();
  const MemoryStatistics s = device.Statistics();
  if (Boolean(call[1])) device.ResetPeak();
  return {s.in_use, s.peak, s.limit, s.largest, s.reserved};
}

// trim(context), see Device::Trim
void Trim(const Call& call) { call.context().device().Trim(); }

// mark(context) → mark id
size_t Mark(const Call& call) { return call.context().device().Mark(); }

// between(context, mark, mark) → milliseconds
double Between(const Call& call) {
  const auto at = [&](size_t argument) { return static_cast<size_t>(Integer(call[argument])); };
  return call.context().device().Between(at(1), at(2));
}

void ClearMarks(const Call& call) { call.context().device().ClearMarks(); }

}  // namespace

Functions DeviceFunctions() {
  return {
      Function<Trim>("trim"),
      Function<Empty>("empty"),
      Function<Send>("send"),
      Function<Arrived>("arrived"),
      Function<Wait>("wait"),
      Function<Pin>("pin"),
      Function<Failed>("failed"),
      Function<Memory>("memory"),
      Function<Mark>("mark"),
      Function<Between>("between"),
      Function<ClearMarks>("clearMarks"),
  };
}

}  // namespace hayate
