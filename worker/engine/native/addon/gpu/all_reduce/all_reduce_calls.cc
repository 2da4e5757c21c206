// JavaScript bindings for the all-reduce; see native/gpu/all-reduce.ts.
#include <cstring>

#include "node/call.h"
#include "gpu/all_reduce/all_reduce.h"

namespace hayate {
namespace {

GpuAllReduce& AllReduceOf(const Call& call) { return call.context().device().AllReduce(); }

size_t BucketOf(const Call& call) {
  const int64_t bucket = Integer(call[1]);
  if (bucket < 0 || static_cast<size_t>(bucket) >= AllReduceOf(call).ranks().plan().size())
    ThrowInvalidArgument("there is no such bucket");
  return static_cast<size_t>(bucket);
}

// Returns a pointer to element `first` of a float32 tensor. Throws Failure unless `length` elements are in bounds.
float* FloatsOf(const Context& context, TensorId tensor, int64_t first, size_t length) {
  return reinterpret_cast<float*>(context.Memory(tensor).start + CheckedByteOffset(context, tensor, first, length));
}

// ncclVersion() → the ncclGetVersion code; needs no GPU
int NcclVersion(const Call&) { return nccl::VersionOf(nccl::Load()); }

// allReduceNames(context) → [GPU, library]
std::vector<std::string> Names(const Call& call) { return {cuda::DeviceName(), AllReduceOf(call).LibraryName()}; }

uint8_t* UniqueIdBytes(Napi::Uint8Array bytes) {
  if (bytes.ByteLength() != sizeof(UniqueIds)) {
    ThrowInvalidArgument("the NCCL unique id must have " + std::to_string(sizeof(UniqueIds)) + " bytes");
  }
  return bytes.Data();
}

// allReduceUniqueId(into: Uint8Array); needs no GPU
void GetUniqueId(const Call& call) {
  const UniqueIds unique_id = GpuAllReduce::GetUniqueId();
  std::memcpy(UniqueIdBytes(call.bytes(0)), &unique_id, sizeof(unique_id));
}

// allReduceConnect(context, uniqueId, rank, worldSize, cancelled: Int32Array, timeoutMs)
// `cancelled` is polled until allReduceClose.
void Connect(const Call& call) {
  AllReduceMembership membership;
  std::memcpy(&membership.unique_id, UniqueIdBytes(call.bytes(1)), sizeof(UniqueIds));
  const int64_t rank = Integer(call[2]), world_size = Integer(call[3]);
  if (world_size < 1 || world_size > kMaxRanks)
    ThrowInvalidArgument("the world size must be from 1 to " + std::to_string(kMaxRanks));
  if (rank < 0 || rank >= world_size) ThrowInvalidArgument("there is no rank " + std::to_string(rank));
  membership.rank = static_cast<int>(rank);
  membership.world_size = static_cast<int>(world_size);
  const auto cancelled = call[4].As<Napi::Int32Array>();
  if (cancelled.TypedArrayType() != napi_int32_array || cancelled.ElementLength() == 0) {
    ThrowInvalidArgument("cancelled must be an Int32Array");
  }
  membership.cancelled = cancelled.Data();
  membership.timeout = std::chrono::milliseconds(Integer(call[5]));
  AllReduceOf(call).Connect(membership);
}

// allReducePrepare(context, plan: Float64Array, urgent, bulk, opensWindows): see AllReduceThread::Prepare. The tensors
// are receive buffers, and must live until the next plan.
void Prepare(const Call& call) {
  const auto plan = call[1].As<Napi::Float64Array>();
  if (plan.TypedArrayType() != napi_float64_array) ThrowInvalidArgument("the plan must be a Float64Array");
  std::array<float*, kAllReduceChannels> received;
  std::vector<size_t> elements;
  for (size_t channel = 0; channel < kAllReduceChannels; channel++) {
    const Region memory = call.context().Memory(call.tensor(2 + channel));
    received[channel] = reinterpret_cast<float*>(memory.start);
    elements.push_back(memory.bytes / sizeof(float));
  }
  AllReduceThread& ranks = AllReduceOf(call).ranks();
  ranks.Prepare(AllReducePlanOf(plan.Data(), plan.ElementLength(), ranks.world_size(), elements), received,
                Boolean(call[4]));
}

// allReduceStart(context, bucket, tensor, first, isTimed) → [start mark, end mark] if timed
Napi::Value Start(const Call& call) {
  const size_t bucket = BucketOf(call);
  const size_t elements = AllReduceOf(call).ranks().plan()[bucket].elements;
  const int64_t first = Integer(call[3]);
  float* const numbers = FloatsOf(call.context(), call.tensor(2), first, elements);
  if (Boolean(call[4])) {
    const auto marks = AllReduceOf(call).StartTimed(bucket, numbers);
    return ValueOf(call.info.Env(), std::vector<size_t>(marks.begin(), marks.end()));
  }
  AllReduceOf(call).Start(bucket, numbers);
  return call.info.Env().Undefined();
}

// allReduceJoin(context, bucket)
void Join(const Call& call) { AllReduceOf(call).Join(BucketOf(call)); }

// allReduceWaited(context) → milliseconds
double Waited(const Call& call) { return AllReduceOf(call).Waited(); }

// allReduceCheck(context): see AllReduceThread::ThrowIfFailed
void CheckAllReduce(const Call& call) { AllReduceOf(call).ranks().ThrowIfFailed(); }

// allReduceHasWindows(context) → boolean, see AllReduceThread::has_windows
bool HasWindows(const Call& call) { return AllReduceOf(call).HasWindows(); }

void Close(const Call& call) { AllReduceOf(call).Close(); }

// allReducePack(context, parts: Float64Array, into): copies tensor slices into one tensor. `parts` holds flattened
// (tensor, source offset, offset in `into`, length) tuples.
void Pack(const Call& call) {
  constexpr size_t kFields = 4;
  const auto parts = call[1].As<Napi::Float64Array>();
  if (parts.TypedArrayType() != napi_float64_array || parts.ElementLength() % kFields != 0) {
    ThrowInvalidArgument("parts must be a Float64Array with four values per part");
  }
  const Context& context = call.context();
  std::vector<CopiedPart> copied;
  for (size_t at = 0; at < parts.ElementLength(); at += kFields) {
    const double* const part = parts.Data() + at;
    const auto length = static_cast<size_t>(ToInteger(part[3]));
    const float* const from = FloatsOf(context, ToInteger(part[0]), ToInteger(part[1]), length);
    copied.push_back({from, FloatsOf(context, call.tensor(2), ToInteger(part[2]), length), length});
  }
  AllReduceOf(call).Pack(copied);
}

}  // namespace

Functions AllReduceFunctions() {
  return {
      Function<NcclVersion>("ncclVersion"),
      Function<Names>("allReduceNames"),
      Function<GetUniqueId>("allReduceUniqueId"),
      Function<Connect>("allReduceConnect"),
      Function<Prepare>("allReducePrepare"),
      Function<Start>("allReduceStart"),
      Function<Join>("allReduceJoin"),
      Function<Waited>("allReduceWaited"),
      Function<CheckAllReduce>("allReduceCheck"),
      Function<HasWindows>("allReduceHasWindows"),
      Function<Close>("allReduceClose"),
      Function<Pack>("allReducePack"),
  };
}

}  // namespace hayate
