// NCCL for emulated GPUs. Ranks are processes or threads of one machine. Messages are files, in a folder that the
// unique id names. Everything arrives as late as possible. If a rank aborts or ends, the others hang until they abort
// too.
#pragma once

#include <fcntl.h>
#include <sys/file.h>
#include <unistd.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <string>

#include "all_reduce/nccl.h"
#include "driver.h"

namespace emulated {

namespace fs = std::filesystem;

struct Communicator {
  fs::path folder;
  int rank, ranks;
  // A file for each rank. Its owner keeps it locked as long as it lives.
  std::vector<int> files;
  // Number of messages so far, for each rank.
  std::vector<size_t> sent, received;
  // How often ncclCommGetAsyncError will still say that the last call is not done.
  unsigned busy = 0;
  // Windows that were registered so far.
  int windows = 0;
  // Goes on with the last call, and returns whether that is done.
  std::function<bool()> pending;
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
  fs::path WindowOf(int window, int of) const {
    return folder / ("window-" + std::to_string(window) + "-" + std::to_string(of));
  }
  bool IsLost(int of) const {
    if (of == rank || files[of] < 0 || flock(files[of], LOCK_SH | LOCK_NB) != 0) return false;
    flock(files[of], LOCK_UN);
    return true;
  }
};

struct Message {
  Communicator* communicator;
  hayate::cuda::Stream stream;
  fs::path file;
  char* place;
  size_t length;
  bool is_sent;
};
inline thread_local std::vector<Message> group;

inline void Write(const Message& message) {
  const fs::path partial = message.file.string() + ".partial";
  std::ofstream(partial, std::ios::binary).write(message.place, message.length);
  fs::rename(partial, message.file);
}
inline void Read(const Message& message) {
  if (fs::file_size(message.file) != message.length) throw std::runtime_error("a message has another length");
  std::ifstream(message.file, std::ios::binary).read(message.place, message.length);
  fs::remove(message.file);
}

inline hayate::nccl::Result AddMessage(bool is_sent, const void* place, size_t length, int type, int peer, void* raw,
                                       hayate::cuda::Stream stream) {
  const Turn alone(turn);
  auto* const c = static_cast<Communicator*>(raw);
  if (c->busy > 0 || type != hayate::nccl::kInt8 || peer == c->rank || peer < 0 || peer >= c->ranks) return 4;
  const size_t number = is_sent ? c->sent[peer]++ : c->received[peer]++;
  const int from = is_sent ? c->rank : peer, to = is_sent ? peer : c->rank;
  const fs::path file = c->folder / (std::to_string(from) + "-" + std::to_string(to) + "-" + std::to_string(number));
  group.push_back({c, stream, file, static_cast<char*>(const_cast<void*>(place)), length, is_sent});
  return 0;
}

// The messages of a group are sent and received at the same time: a received one may be written before any was sent.
inline hayate::nccl::Result EndGroup() {
  const Turn alone(turn);
  std::vector<Message> messages = std::move(group);
  group.clear();
  if (messages.empty()) return 0;
  std::shuffle(messages.begin(), messages.end(), chance);
  std::stable_partition(messages.begin(), messages.end(), [](const Message& message) { return message.is_sent; });
  Communicator* const communicator = messages.front().communicator;
  const std::shared_ptr<bool> is_aborted = communicator->is_aborted;
  Add(messages.front().stream, [messages, is_aborted] {
    for (const Message& message : messages) {
      if (message.is_sent || *is_aborted) continue;
      std::fill_n(message.place, message.length, '\xff');  // NaN
    }
  });
  for (const Message& message : messages) {
    const auto run = [message, is_aborted] {
      if (*is_aborted) return;
      if (message.is_sent)
        Write(message);
      else
        Read(message);
    };
    const auto may = [message, is_aborted] { return message.is_sent || *is_aborted || fs::exists(message.file); };
    Add(message.stream, run, may, true);
  }
  communicator->busy = chance() % 3;
  return communicator->busy > 0 ? hayate::nccl::kInProgress : 0;
}

// What NCCL has said last in this process.
inline std::string last_words;

inline hayate::nccl::Result StateOf(Communicator* c) {
  const Turn alone(turn);
  // The GPU goes on while the host sleeps.
  for (int things = 100; things > 0 && Advance(); things--) continue;
  for (int of = 0; of < c->ranks; of++) {
    // NCCL often does not know that a rank is lost, only that something has failed. Between processes of one host, as
    // those with windows are, it notices nothing.
    if (c->windows == 0 && c->IsLost(of)) return last_words = "Socket recv failed while polling for opId=0x7f", 3;
  }
  if (c->pending) {
    if (!c->pending()) return hayate::nccl::kInProgress;
    c->pending = nullptr;
  }
  if (c->busy > 0) c->busy--;
  return c->busy == 0 && c->AreAllHere() ? 0 : hayate::nccl::kInProgress;
}

// Memory of all ranks. The memory of each becomes that of a file, which all can map.
struct Window {
  std::vector<void*> starts;
};

inline int RegisterWindow(void* raw, void* memory, size_t bytes, void** made, int) {
  const Turn alone(turn);
  auto* const c = static_cast<Communicator*>(raw);
  const int number = c->windows++;
  const fs::path own = c->WindowOf(number, c->rank), partial = own.string() + ".partial";
  const int file = open(partial.c_str(), O_CREAT | O_RDWR | O_CLOEXEC, 0600);
  if (ftruncate(file, bytes) != 0 || pwrite(file, memory, bytes, 0) != static_cast<ssize_t>(bytes)) return 2;
  if (mmap(memory, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED, file, 0) != memory) return 2;
  close(file);
  fs::rename(partial, own);
  // As with NCCL, this call has succeeded before there is a window.
  c->pending = [c, number, bytes, made, window = std::make_shared<Window>()] {
    for (int of = window->starts.size(); of < c->ranks; of++) {
      const int peer = open(c->WindowOf(number, of).c_str(), O_RDWR | O_CLOEXEC);
      if (peer < 0) return false;
      window->starts.push_back(mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, peer, 0));
      close(peer);
    }
    *made = new Window(*window);
    return true;
  };
  return 0;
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
  const auto none = static_cast<size_t>(ranks);
  auto* const c = new Communicator{
      id.bytes, rank, ranks, std::vector<int>(none, -1), std::vector<size_t>(none), std::vector<size_t>(none)};
  const fs::path partial = c->folder / ("partial-" + std::to_string(rank));
  c->files[rank] = open(partial.c_str(), O_CREAT | O_RDWR | O_CLOEXEC, 0600);
  if (c->files[rank] < 0) return 2;
  flock(c->files[rank], LOCK_EX);
  fs::rename(partial, c->FileOf(rank));
  return *made = c, hayate::nccl::kInProgress;
}
int ncclCommGetAsyncError(void* c, int* result) { return *result = StateOf(static_cast<Communicator*>(c)), 0; }
int ncclCommAbort(void* raw) {
  const Turn alone(turn);
  auto* const c = static_cast<Communicator*>(raw);
  *c->is_aborted = true;
  for (int window = 0; window < c->windows; window++) fs::remove(c->WindowOf(window, c->rank));
  for (const int file : c->files) close(file);
  delete c;
  return 0;
}
int ncclCommWindowDeregister(void*, void* window) { return delete static_cast<Window*>(window), 0; }
int ncclGetPeerDevicePointer(void* window, size_t offset, int peer, void** pointer) {
  return *pointer = static_cast<char*>(static_cast<Window*>(window)->starts[peer]) + offset, 0;
}
int ncclGroupStart() { return 0; }
int ncclSend(const void* place, size_t length, int type, int peer, void* c, cuda::Stream stream) {
  return AddMessage(true, place, length, type, peer, c, stream);
}
int ncclRecv(void* place, size_t length, int type, int peer, void* c, cuda::Stream stream) {
  return AddMessage(false, place, length, type, peer, c, stream);
}
int ncclGroupEnd() { return EndGroup(); }
int ncclCommWindowRegister(void* c, void* memory, size_t bytes, void** window, int flags) {
  return RegisterWindow(c, memory, bytes, window, flags);
}
int ncclMemAlloc(void** made, size_t bytes) {
  if (cuMemAlloc_v2(reinterpret_cast<cuda::Pointer*>(made), bytes) == 0) return 0;
  return last_words = "Cuda failure 2 'out of memory'", 1;
}
int ncclMemFree(void* memory) { return cuMemFree_v2(reinterpret_cast<cuda::Pointer>(memory)); }

}  // extern "C"
}  // namespace emulated
