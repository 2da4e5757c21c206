// The API of the emulated NCCL, in its nonblocking mode. The unique id names the folder of a communicator's group.
#pragma once

#include <optional>
#include <utility>

#include "group.h"

namespace emulated {

using hayate::nccl::kInProgress, hayate::nccl::Result, hayate::nccl::UniqueId;

// ncclResult_t
inline constexpr Result kCudaError = 1, kSystemError = 2, kInternalError = 3, kInvalidUsage = 5;

// Guards all communicators, and the last error.
inline std::mutex nccl_mutex;
inline auto& last_error = *new std::string;

inline Result Fail(Result result, const std::string& message) { return last_error = message, result; }

struct Communicator {
  std::shared_ptr<Group> group;
  // Goes on with the last call, and returns its state. Empty once that has ended.
  std::function<Result()> pending;
  Result state = kInProgress;
  size_t splits = 0;
  // Its device memory, by purpose.
  std::map<std::string, DeviceMemory::Allocation> buffers;

  // Allocates only once for each purpose.
  Result Allocate(const std::string& purpose, size_t bytes) {
    DeviceMemory::Allocation& buffer = buffers[purpose];
    if (buffer == nullptr) buffer = Memory().Allocate(bytes, "NCCL " + purpose);
    return buffer == nullptr ? Fail(kCudaError, "Cuda failure 2 'out of memory'") : 0;
  }

  // Starts a call, which may end at once, or only after ncclCommGetAsyncError was called a few times.
  Result Begin(std::function<Result()> proceed) {
    if (state != 0) return Fail(kInvalidUsage, "Attempt to use communicator before the previous operation returned");
    pending = [proceed, polls = Draw(3)]() mutable { return polls == 0 ? proceed() : (polls--, kInProgress); };
    return Poll();
  }

  Result Poll() {
    if (pending) state = pending();
    if (state != kInProgress) pending = nullptr;
    return state;
  }
};

inline auto& communicators = *new Handles<Communicator>("communicator");

// Returns null if the folder does not exist.
inline void* NewCommunicator(const fs::path& folder, int rank, int ranks) {
  const auto communicator = std::make_shared<Communicator>();
  communicator->group = Group::Join(folder, rank, ranks);
  if (communicator->group == nullptr) return nullptr;
  communicator->pending = [&c = *communicator] {
    if (!c.group->AreAllHere()) return kInProgress;
    return c.Allocate("communicator", kMiB * Setting("EMULATED_NCCL_COMMUNICATOR_MIB", 192));
  };
  return communicators.Add(communicator);
}

// Like NCCL, the first collective of a kind allocates buffers, and is enqueued only once all ranks have called it.
inline Result Launch(const Collective& collective, const void* memory, void* handle, void* stream) {
  DelayOneOf(4);
  const std::lock_guard lock(nccl_mutex);
  char* const address = static_cast<char*>(const_cast<void*>(memory));
  const std::string call = "NCCL's " + collective.name();
  if (HasFaultedBefore("NCCL-" + collective.name()))
    return Fail(kCudaError, std::string("Cuda failure '") + kFaultText + "'");
  Memory().Check(address, collective.bytes(), call);
  Communicator& c = *communicators.Get(handle, call.c_str());
  return c.Begin([=, &c] {
    const size_t connection_bytes = kMiB * Setting("EMULATED_NCCL_CONNECTION_MIB", 64);
    if (const Result result = c.group->ranks > 1 ? c.Allocate(collective.name(), connection_bytes) : 0) return result;
    if (!c.group->Connect(collective.kind)) return kInProgress;
    c.group->Enqueue(collective, address, streams.Get(stream, call.c_str()));
    return 0;
  });
}

// Only operations in place are emulated, for which `shard` must be the rank's part of `all`.
inline Result LaunchSharded(Kind kind, const void* all, const void* shard, size_t shard_elements, DataType type,
                            void* handle, void* stream) {
  const auto group = communicators.Get(handle, "a collective of shards")->group;
  if (shard != static_cast<const char*>(all) + group->rank * shard_elements * BytesOf(type)) return kInvalidUsage;
  return Launch({kind, group->ranks * shard_elements, type}, all, handle, stream);
}

// A call of ncclSend or ncclRecv.
struct PeerCall {
  bool is_send;
  char* row;
  size_t elements;
  DataType type;
  int peer;
  void* communicator;
  void* stream;
  bool operator==(const PeerCall&) const = default;
};

// The calls since this thread's ncclGroupStart.
inline thread_local std::optional<std::vector<PeerCall>> grouped_calls;

inline Result AddToGroup(const PeerCall& call) {
  if (!grouped_calls) return kInvalidUsage;
  grouped_calls->push_back(call);
  return 0;
}

// The only group that is emulated is an all-to-all: a send and a receive for each peer, in rows of one buffer.
inline Result LaunchAllToAll(const std::vector<PeerCall>& calls) {
  if (calls.empty()) return 0;
  const PeerCall& first = calls.front();
  const auto group = communicators.Get(first.communicator, "ncclSend")->group;
  const size_t row_bytes = first.elements * BytesOf(first.type);
  char* const all = first.row - first.peer * row_bytes;
  std::vector<PeerCall> expected;
  for (int peer = 0; peer < group->ranks; peer++) {
    if (peer == group->rank) continue;
    for (const bool is_send : {true, false}) {
      char* const row = all + (is_send ? peer : group->ranks + peer) * row_bytes;
      expected.push_back({is_send, row, first.elements, first.type, peer, first.communicator, first.stream});
    }
  }
  if (calls != expected) return kInvalidUsage;
  const Collective all_to_all{Kind::kAllToAll, 2 * group->ranks * first.elements, first.type};
  return Launch(all_to_all, all, first.communicator, first.stream);
}

extern "C" {

int ncclGetVersion(int* version) { return *version = 23203, 0; }
const char* ncclGetErrorString(Result result) {
  switch (result) {
    case kCudaError:
      return "unhandled cuda error (run with NCCL_DEBUG=INFO for details)";
    case kSystemError:
      return "unhandled system error (run with NCCL_DEBUG=INFO for details)";
    case kInternalError:
      return "internal error - please report this issue to the NCCL developers";
  }
  return "invalid usage (run with NCCL_DEBUG=WARN for details)";
}
const char* ncclGetLastError(void*) { return last_error.c_str(); }
int ncclGetUniqueId(UniqueId* id) {
  const std::string name = fs::temp_directory_path() / "hayate-nccl-XXXXXX";
  if (name.size() >= sizeof(id->bytes)) return kSystemError;
  std::strcpy(id->bytes, name.c_str());
  return mkdtemp(id->bytes) == nullptr ? kSystemError : 0;
}
int ncclCommInitRankConfig(void** made, int ranks, UniqueId id, int rank, hayate::nccl::Config* config) {
  const std::lock_guard lock(nccl_mutex);
  if (config->magic != 0xcafebeef || config->blocking != 0) return kInvalidUsage;
  const std::string problem = TextSetting("EMULATED_NCCL_PROBLEM");
  if (!problem.empty()) return Fail(kSystemError, problem);
  *made = NewCommunicator(id.bytes, rank, ranks);
  return *made == nullptr ? kSystemError : kInProgress;
}
// Ranks keep their order. The child appears only while the parent is polled.
int ncclCommSplit(void* handle, int color, int key, void** made, hayate::nccl::Config* config) {
  const std::lock_guard lock(nccl_mutex);
  Communicator& parent = *communicators.Get(handle, __func__);
  const Group& group = *parent.group;
  if (config != nullptr || key != group.rank) return kInvalidUsage;
  const fs::path folder = group.folder / ("split-" + std::to_string(parent.splits++));
  const auto color_file = [folder](int rank) { return folder / ("color-" + std::to_string(rank)); };
  fs::create_directories(folder / std::to_string(color));
  fs::create_symlink(std::to_string(color), color_file(group.rank));
  *made = nullptr;
  return parent.Begin([=, &group] {
    int rank = 0, ranks = 0;
    for (int of = 0; of < group.ranks; of++) {
      if (!fs::is_symlink(color_file(of))) return kInProgress;
      if (of == group.rank) rank = ranks;
      ranks += fs::read_symlink(color_file(of)) == std::to_string(color);
    }
    __atomic_store_n(made, NewCommunicator(folder / std::to_string(color), rank, ranks), __ATOMIC_RELEASE);
    return 0;
  });
}
int ncclCommGetAsyncError(void* handle, Result* state) {
  const std::lock_guard lock(nccl_mutex);
  Communicator& c = *communicators.Get(handle, __func__);
  *state = c.Poll();
  // NCCL often does not know that a rank is lost, only that something has failed.
  const bool is_healthy = *state == 0 || *state == kInProgress;
  if (is_healthy && c.group->HasLostPeer())
    *state = Fail(kInternalError, "Socket recv failed while polling for opId=0x7f");
  return 0;
}
int ncclCommAbort(void* handle) {
  std::unique_lock lock(nccl_mutex);
  const auto communicator = communicators.Remove(handle, __func__);
  lock.unlock();
  return communicator->group->Abort(), 0;
}
int ncclAllReduce(const void* from, void* to, size_t elements, DataType type, int sum, void* c, void* stream) {
  if (from != to || sum != 0) return kInvalidUsage;
  return Launch({Kind::kAllReduce, elements, type}, to, c, stream);
}
int ncclReduceScatter(void* all, void* shard, size_t elements, DataType type, int sum, void* c, void* stream) {
  return sum != 0 ? kInvalidUsage : LaunchSharded(Kind::kReduceScatter, all, shard, elements, type, c, stream);
}
int ncclAllGather(const void* shard, void* all, size_t elements, DataType type, void* c, void* stream) {
  return LaunchSharded(Kind::kAllGather, all, shard, elements, type, c, stream);
}
int ncclBroadcast(const void* from, void* to, size_t elements, DataType type, int root, void* c, void* stream) {
  if (from != to || root != 0) return kInvalidUsage;
  return Launch({Kind::kBroadcast, elements, type}, to, c, stream);
}
int ncclGroupStart() {
  if (grouped_calls) return kInvalidUsage;
  grouped_calls.emplace();
  return 0;
}
int ncclGroupEnd() {
  return grouped_calls ? LaunchAllToAll(*std::exchange(grouped_calls, std::nullopt)) : kInvalidUsage;
}
int ncclSend(void* row, size_t elements, DataType type, int peer, void* c, void* stream) {
  return AddToGroup({true, static_cast<char*>(row), elements, type, peer, c, stream});
}
int ncclRecv(void* row, size_t elements, DataType type, int peer, void* c, void* stream) {
  return AddToGroup({false, static_cast<char*>(row), elements, type, peer, c, stream});
}

}  // extern "C"
}  // namespace emulated
