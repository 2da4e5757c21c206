// The parts of NCCL that only addon/send_receive uses.
#pragma once

#include "nccl.h"

namespace emulated {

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

extern "C" {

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
