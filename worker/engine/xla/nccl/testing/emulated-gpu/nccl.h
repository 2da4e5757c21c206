// NCCL for emulated GPUs. Ranks are processes or threads of one machine. Messages are files, in a folder that the
// unique id names. Everything arrives as late as possible. If a rank aborts or ends, the others hang until they abort
// too.
#pragma once

#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include <bit>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <optional>
#include <sstream>
#include <string>
#include <utility>

#include "collectives/nccl.h"
#include "driver.h"

namespace emulated {

namespace fs = std::filesystem;

struct Communicator {
  fs::path folder;
  int rank, ranks;
  // A file for each rank. Its owner keeps it locked as long as it lives.
  std::vector<int> files;
  size_t collectives = 0, splits = 0;
  // Goes on with the last call, and returns whether that is done.
  std::function<bool()> pending;
  // How often ncclCommGetAsyncError will still say that the last call is not done.
  unsigned busy = 0;
  std::shared_ptr<bool> is_aborted = std::make_shared<bool>(false);

  fs::path FileOf(int of) const { return folder / ("rank-" + std::to_string(of)); }
  // Opens the files of the ranks that have come. False if some are missing.
  bool AreAllHere() {
    bool all = true;
    for (int of = 0; of < ranks; of++) {
      if (files[of] < 0) files[of] = open(FileOf(of).c_str(), O_RDONLY | O_CLOEXEC);
      all = all && files[of] >= 0;
    }
    return all;
  }
  bool IsLost(int of) const {
    if (of == rank || files[of] < 0 || flock(files[of], LOCK_SH | LOCK_NB) != 0) return false;
    flock(files[of], LOCK_UN);
    return true;
  }
};

using hayate::nccl::DataType;

// A collective whose `elements` begin at `all`. Every rank sends all of them to every other rank, after a description.
struct Collective {
  std::string name;
  char* all;
  size_t elements;
  DataType type;

  size_t bytes() const { return elements * BytesOf(type); }
  std::string Description() const { return name + " " + std::to_string(elements) + " " + std::to_string(type) + "\n"; }
  float Get(const std::string& input, size_t at) const {
    uint32_t bits = 0;
    input.copy(reinterpret_cast<char*>(&bits) + 4 - BytesOf(type), BytesOf(type), at * BytesOf(type));
    return std::bit_cast<float>(bits);
  }
  // Truncates to bfloat16.
  void Set(size_t at, float value) const {
    std::memcpy(all + at * BytesOf(type), reinterpret_cast<char*>(&value) + 4 - BytesOf(type), BytesOf(type));
  }
  // As in a ring, the order of a sum depends on the element's position in the collective.
  void Combine(const std::vector<std::string>& inputs, size_t rank) const {
    const size_t ranks = inputs.size();
    if (name == "broadcast") return void(inputs[0].copy(all, bytes()));
    if (name == "all-to-all") {
      const size_t row_bytes = bytes() / (2 * ranks);
      inputs[rank].copy(all, bytes());
      for (size_t from = 0; from < ranks; from++) {
        if (from != rank) inputs[from].copy(all + (ranks + from) * row_bytes, row_bytes, rank * row_bytes);
      }
      return;
    }
    for (size_t at = 0; at < elements; at++) {
      const size_t owner = at * ranks / elements;
      float sum = Get(inputs[owner], at);
      for (size_t hop = 1; hop < ranks && name != "all-gather"; hop++) sum += Get(inputs[(owner + hop) % ranks], at);
      if (name != "reduce-scatter" || owner == rank) Set(at, sum);
    }
  }
};

// Whether the collective that this process has launched last is over.
inline std::shared_ptr<bool> is_last_over = std::make_shared<bool>(true);

// The memory is NaN while the collective runs. Ranks that launch different collectives crash.
// A GPU need not run the kernels of two communicators at once, so they run in launch order, and ranks that launch in
// different orders hang. EMULATED_NCCL_CONCURRENT=1 lets them overlap.
inline hayate::nccl::Result AddCollective(const Collective& collective, void* raw, hayate::cuda::Stream stream) {
  const Turn alone(turn);
  auto* const c = static_cast<Communicator*>(raw);
  if (c->busy > 0) return 4;
  const auto file = [prefix = c->folder / std::to_string(c->collectives++)](int from, int to) {
    return prefix.string() + "-" + std::to_string(from) + "-" + std::to_string(to);
  };
  const auto send = [=, rank = c->rank, ranks = c->ranks] {
    for (int to = 0; to < ranks; to++) {
      std::ofstream(file(rank, to) + ".partial", std::ios::binary)
          << collective.Description() << std::string_view(collective.all, collective.bytes());
      fs::rename(file(rank, to) + ".partial", file(rank, to));
    }
    std::fill_n(collective.all, collective.bytes(), '\xff');
  };
  const auto may_receive = [=, rank = c->rank, ranks = c->ranks, is_aborted = c->is_aborted] {
    for (int from = 0; from < ranks && !*is_aborted; from++) {
      if (!fs::exists(file(from, rank))) return false;
    }
    return true;
  };
  const auto receive = [=, rank = c->rank, ranks = c->ranks, is_aborted = c->is_aborted] {
    if (*is_aborted) return;
    std::vector<std::string> inputs;
    for (int from = 0; from < ranks; from++) {
      std::ostringstream message;
      message << std::ifstream(file(from, rank), std::ios::binary).rdbuf();
      fs::remove(file(from, rank));
      if (!message.str().starts_with(collective.Description()))
        throw std::runtime_error("rank " + std::to_string(from) + " did not launch " + collective.Description());
      inputs.push_back(message.str().substr(collective.Description().size()));
    }
    collective.Combine(inputs, rank);
  };
  const char* const concurrent = std::getenv("EMULATED_NCCL_CONCURRENT");
  const auto is_previous_over = std::exchange(is_last_over, std::make_shared<bool>(false));
  const auto may_send = [=, overlaps = concurrent != nullptr && *concurrent == '1', is_aborted = c->is_aborted] {
    return overlaps || *is_previous_over || *is_aborted;
  };
  Add(
      stream,
      [send, is_aborted = c->is_aborted] {
        if (!*is_aborted) send();
      },
      may_send, true);
  Add(stream, [receive, is_over = is_last_over] { receive(), *is_over = true; }, may_receive, true);
  c->busy = chance() % 3;
  return c->busy > 0 ? hayate::nccl::kInProgress : 0;
}

// Whether `shard` is where NCCL requires it for an operation in place.
inline bool IsInPlace(const void* all, const void* shard, size_t elements, DataType type, void* raw) {
  return shard == static_cast<const char*>(all) + static_cast<Communicator*>(raw)->rank * elements * BytesOf(type);
}

inline size_t Ranks(void* raw) { return static_cast<Communicator*>(raw)->ranks; }

// A call of ncclSend or ncclRecv.
struct PeerCall {
  bool is_send;
  char* row;
  size_t elements;
  DataType type;
  int peer;
  void* communicator;
  hayate::cuda::Stream stream;
  bool operator==(const PeerCall&) const = default;
};

// The calls since this thread's ncclGroupStart.
inline thread_local std::optional<std::vector<PeerCall>> open_group;

inline hayate::nccl::Result AddToGroup(const PeerCall& call) {
  if (!open_group) return 4;
  open_group->push_back(call);
  return 0;
}

// The only group that is emulated is an all-to-all: a send and a receive for each peer, in rows of one buffer.
inline hayate::nccl::Result AddAllToAll(const std::vector<PeerCall>& calls) {
  if (calls.empty()) return 4;
  const PeerCall& first = calls.front();
  const auto* const c = static_cast<Communicator*>(first.communicator);
  const size_t row_bytes = first.elements * BytesOf(first.type);
  char* const all = first.row - first.peer * row_bytes;
  std::vector<PeerCall> expected;
  for (int peer = 0; peer < c->ranks; peer++) {
    if (peer == c->rank) continue;
    for (const bool is_send : {true, false}) {
      char* const row = all + (is_send ? peer : c->ranks + peer) * row_bytes;
      expected.push_back({is_send, row, first.elements, first.type, peer, first.communicator, first.stream});
    }
  }
  if (calls != expected) return 4;
  const Collective all_to_all{"all-to-all", all, 2 * c->ranks * first.elements, first.type};
  return AddCollective(all_to_all, first.communicator, first.stream);
}

// What NCCL has said last in this process.
inline std::string last_words;

inline hayate::nccl::Result StateOf(Communicator* c) {
  const Turn alone(turn);
  // The GPU goes on while the host sleeps.
  for (int things = 100; things > 0 && Advance(); things--) continue;
  for (int of = 0; of < c->ranks; of++) {
    // NCCL often does not know that a rank is lost, only that something has failed.
    if (c->IsLost(of)) return last_words = "Socket recv failed while polling for opId=0x7f", 3;
  }
  if (c->pending) {
    if (!c->pending()) return hayate::nccl::kInProgress;
    c->pending = nullptr;
  }
  if (c->busy > 0) c->busy--;
  return c->busy == 0 && c->AreAllHere() ? 0 : hayate::nccl::kInProgress;
}

// Returns null if the folder does not exist.
inline Communicator* Join(const fs::path& folder, int rank, int ranks) {
  const fs::path partial = folder / ("partial-" + std::to_string(rank));
  const int file = open(partial.c_str(), O_CREAT | O_RDWR | O_CLOEXEC, 0600);
  if (file < 0) return nullptr;
  auto* const c = new Communicator{folder, rank, ranks, std::vector<int>(ranks, -1)};
  c->files[rank] = file;
  flock(file, LOCK_EX);
  fs::rename(partial, c->FileOf(rank));
  return c;
}

using hayate::nccl::UniqueId;

extern "C" {

int ncclGetVersion(int* version) { return *version = 23203, 0; }
const char* ncclGetErrorString(int result) {
  return result == 3 ? "internal error - please report this issue to the NCCL developers" : "invalid usage";
}
const char* ncclGetLastError(void*) { return last_words.c_str(); }
int ncclGetUniqueId(UniqueId* id) {
  const std::string name = fs::temp_directory_path() / "hayate-nccl-XXXXXX";
  if (name.size() >= sizeof(id->bytes)) return 2;
  std::strcpy(id->bytes, name.c_str());
  return mkdtemp(id->bytes) == nullptr ? 2 : 0;
}
int ncclCommInitRankConfig(void** made, int ranks, UniqueId id, int rank, hayate::nccl::Config* config) {
  if (config->magic != 0xcafebeef || config->blocking != 0) return 4;
  // The environment variable EMULATED_NCCL_PROBLEM_1 is why rank 1 cannot connect.
  if (const char* const problem = std::getenv(("EMULATED_NCCL_PROBLEM_" + std::to_string(rank)).c_str())) {
    return last_words = problem, 2;
  }
  *made = Join(id.bytes, rank, ranks);
  return *made == nullptr ? 2 : hayate::nccl::kInProgress;
}
// Ranks keep their order. The child appears only while the parent is polled.
int ncclCommSplit(void* raw, int color, int key, void** made, hayate::nccl::Config* config) {
  const Turn alone(turn);
  auto* const c = static_cast<Communicator*>(raw);
  if (config != nullptr || key != c->rank || c->pending || c->busy > 0) return 4;
  const fs::path folder = c->folder / ("split-" + std::to_string(c->splits++));
  const auto color_file = [folder](int rank) { return folder / ("color-" + std::to_string(rank)); };
  fs::create_directories(folder / std::to_string(color));
  fs::create_symlink(std::to_string(color), color_file(c->rank));
  *made = nullptr;
  c->pending = [=] {
    int rank = 0, ranks = 0;
    for (int of = 0; of < c->ranks; of++) {
      if (!fs::is_symlink(color_file(of))) return false;
      if (of == c->rank) rank = ranks;
      ranks += fs::read_symlink(color_file(of)) == std::to_string(color);
    }
    return *made = Join(folder / std::to_string(color), rank, ranks), true;
  };
  return hayate::nccl::kInProgress;
}
int ncclCommGetAsyncError(void* c, int* result) { return *result = StateOf(static_cast<Communicator*>(c)), 0; }
int ncclCommAbort(void* raw) {
  const Turn alone(turn);
  auto* const c = static_cast<Communicator*>(raw);
  *c->is_aborted = true;
  is_last_over = std::make_shared<bool>(true);
  for (const int file : c->files) close(file);
  delete c;
  return 0;
}
int ncclAllReduce(const void* from, void* to, size_t elements, DataType type, int sum, void* c, cuda::Stream stream) {
  if (from != to || sum != 0) return 4;
  return AddCollective({"all-reduce", static_cast<char*>(to), elements, type}, c, stream);
}
int ncclReduceScatter(void* all, void* shard, size_t elements, DataType type, int sum, void* c, cuda::Stream stream) {
  if (!IsInPlace(all, shard, elements, type, c) || sum != 0) return 4;
  return AddCollective({"reduce-scatter", static_cast<char*>(all), Ranks(c) * elements, type}, c, stream);
}
int ncclAllGather(const void* shard, void* all, size_t elements, DataType type, void* c, cuda::Stream stream) {
  if (!IsInPlace(all, shard, elements, type, c)) return 4;
  return AddCollective({"all-gather", static_cast<char*>(all), Ranks(c) * elements, type}, c, stream);
}
int ncclGroupStart() {
  if (open_group) return 4;
  open_group.emplace();
  return 0;
}
int ncclGroupEnd() { return open_group ? AddAllToAll(*std::exchange(open_group, std::nullopt)) : 4; }
int ncclSend(void* row, size_t elements, DataType type, int peer, void* c, cuda::Stream stream) {
  return AddToGroup({true, static_cast<char*>(row), elements, type, peer, c, stream});
}
int ncclRecv(void* row, size_t elements, DataType type, int peer, void* c, cuda::Stream stream) {
  return AddToGroup({false, static_cast<char*>(row), elements, type, peer, c, stream});
}
int ncclBroadcast(const void* from, void* to, size_t elements, DataType type, int root, void* c, cuda::Stream stream) {
  if (from != to || root != 0) return 4;
  return AddCollective({"broadcast", static_cast<char*>(to), elements, type}, c, stream);
}

}  // extern "C"
}  // namespace emulated
