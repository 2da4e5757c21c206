// The ranks of an emulated communicator, and the collectives between them. Ranks are processes of one machine, and
// exchange messages through the files of one folder.
#pragma once

#include <fcntl.h>
#include <sys/file.h>

#include <bit>
#include <filesystem>
#include <span>

#include "collectives/nccl.h"
#include "memory.h"
#include "streams.h"

namespace emulated {

namespace fs = std::filesystem;
using hayate::nccl::DataType;

enum class Kind { kAllReduce, kReduceScatter, kAllGather, kAllToAll, kBroadcast };
inline constexpr const char* kKindNames[] = {"all-reduce", "reduce-scatter", "all-gather", "all-to-all", "broadcast"};

// What all ranks of a collective must agree on. `elements` counts its whole memory.
struct Collective {
  Kind kind;
  size_t elements;
  DataType type;

  size_t bytes() const { return elements * BytesOf(type); }
  std::string name() const { return kKindNames[static_cast<int>(kind)]; }
  bool operator==(const Collective&) const = default;
};

// The files of one rank. It writes its messages to two slots in turn: when it sends one, it has received the previous
// message of every peer, so all have read the one before.
class Mailbox {
 public:
  // Mapped by all ranks.
  struct Header {
    size_t host;
    // A bit for each kind of collective that the rank has begun to connect.
    std::atomic<unsigned> connections;
    std::atomic<size_t> sent;
    Collective collectives[2];
  };

  // The owner holds a lock on the file until it leaves or dies.
  static std::unique_ptr<Mailbox> Create(const std::string& file) {
    const std::string partial = file + ".partial";
    const int descriptor = open(partial.c_str(), O_CREAT | O_RDWR | O_CLOEXEC, 0600);
    if (descriptor < 0 || ftruncate(descriptor, sizeof(Header)) != 0) return nullptr;
    flock(descriptor, LOCK_EX);
    std::unique_ptr<Mailbox> mailbox(new Mailbox(descriptor, file));
    mailbox->header.host = std::hash<std::string>()(TextSetting("NCCL_HOSTID", std::to_string(getpid())));
    fs::rename(partial, file);
    return mailbox;
  }

  // Returns null if the rank has not come yet.
  static std::unique_ptr<Mailbox> Open(const std::string& file) {
    const int descriptor = open(file.c_str(), O_RDWR | O_CLOEXEC);
    return std::unique_ptr<Mailbox>(descriptor < 0 ? nullptr : new Mailbox(descriptor, file));
  }

  ~Mailbox() {
    munmap(&header, sizeof(Header));
    for (const int descriptor : {file_, slots_[0], slots_[1]}) close(descriptor);
  }

  void Leave() const { flock(file_, LOCK_UN); }
  bool HasLeft() const { return flock(file_, LOCK_SH | LOCK_NB) == 0; }

  void Send(const Collective& collective, const char* data) {
    const size_t slot = header.sent % 2;
    if (pwrite(slots_[slot], data, collective.bytes(), 0) != static_cast<ssize_t>(collective.bytes()))
      Reject("a message does not fit in the temporary directory");
    header.collectives[slot] = collective;
    header.sent++;
  }

  void Read(size_t message, size_t offset, size_t bytes, void* target) const {
    if (pread(slots_[message % 2], target, bytes, offset) != static_cast<ssize_t>(bytes)) Reject("a message is cut");
  }

  Header& header;

 private:
  Mailbox(int descriptor, const std::string& file)
      : header(*static_cast<Header*>(mmap(nullptr, sizeof(Header), PROT_READ | PROT_WRITE, MAP_SHARED, descriptor, 0))),
        file_(descriptor),
        slots_{OpenSlot(file + ".even"), OpenSlot(file + ".odd")} {}

  static int OpenSlot(const std::string& file) { return open(file.c_str(), O_CREAT | O_RDWR | O_CLOEXEC, 0600); }

  const int file_;
  const int slots_[2];
};

inline float Sum(float a, float b) { return a + b; }

// Adds two bfloat16, and rounds to the nearest even.
inline uint16_t Sum(uint16_t a, uint16_t b) {
  const float sum = std::bit_cast<float>(uint32_t{a} << 16) + std::bit_cast<float>(uint32_t{b} << 16);
  const auto bits = std::bit_cast<uint32_t>(sum);
  return sum != sum ? 0x7fff : (bits + 0x7fff + (bits >> 16 & 1)) >> 16;
}

// Outlives its communicator while collectives are enqueued.
class Group : public std::enable_shared_from_this<Group> {
 public:
  // Returns null if the folder does not exist.
  static std::shared_ptr<Group> Join(const fs::path& folder, int rank, int ranks) {
    const std::shared_ptr<Group> group(new Group(folder, rank, ranks));
    group->mailboxes_[rank] = Mailbox::Create(group->FileOf(rank));
    return group->mailboxes_[rank] == nullptr ? nullptr : group;
  }

  bool AreAllHere() {
    for (int of = 0; of < ranks; of++) {
      if (mailboxes_[of] == nullptr) mailboxes_[of] = Mailbox::Open(FileOf(of));
    }
    return std::ranges::count(mailboxes_, true, [](const auto& mailbox) { return mailbox != nullptr; }) == ranks;
  }

  bool HasLostPeer() const {
    for (int of = 0; of < ranks; of++) {
      if (of != rank && mailboxes_[of] != nullptr && mailboxes_[of]->HasLeft()) return true;
    }
    return false;
  }

  // Returns whether all ranks have called this for the kind.
  bool Connect(Kind kind) {
    const unsigned bit = 1 << static_cast<int>(kind);
    mailboxes_[rank]->header.connections |= bit;
    return std::ranges::all_of(mailboxes_, [bit](const auto& mailbox) { return mailbox->header.connections & bit; });
  }

  // The memory is NaN while the collective runs. If a peer never launches it, it runs until this rank aborts.
  // A GPU need not run the kernels of two communicators at once, so they run in launch order, and ranks that launch in
  // different orders hang.
  void Enqueue(const Collective& collective, char* address, const Stream& stream) {
    static auto& last_of_process = *new Fence;
    const auto self = shared_from_this();
    const size_t message = messages_++;
    const Fence previous = Setting("EMULATED_NCCL_CONCURRENT", 0) == 1 ? last_ : last_of_process;
    Gpu().Add(
        stream, [=] { self->Send(collective, address); },
        [=] { return self->is_aborted_ || previous == nullptr || previous->is_reached; });
    Gpu().Add(
        stream, [=] { self->arrival_ = Clock::now() + self->TransferTime(collective); },
        [=] { return self->is_aborted_ || self->HaveAllSent(message); });
    Gpu().Add(
        stream, [=] { self->Receive(collective, message, address); },
        [=] { return self->is_aborted_ || Clock::now() >= self->arrival_; });
    last_of_process = last_ = Gpu().Record(stream);
  }

  // Like NCCL, ends this communicator's collectives at once, and then frees its memory. That waits for all streams, and
  // so for the collectives of other communicators. The peers notice only afterwards.
  void Abort() {
    is_aborted_ = true;
    Gpu().AwaitKernelLoads();
    Gpu().Synchronize();
    std::this_thread::sleep_for(std::chrono::milliseconds(Setting("EMULATED_NCCL_ABORT_MS", 200)));
    mailboxes_[rank]->Leave();
  }

  const fs::path folder;
  const int rank, ranks;

 private:
  Group(const fs::path& folder, int rank, int ranks) : folder(folder), rank(rank), ranks(ranks), mailboxes_(ranks) {}

  std::string FileOf(int of) const { return folder / ("rank-" + std::to_string(of)); }

  bool HaveAllSent(size_t message) const {
    return std::ranges::all_of(mailboxes_, [=](const auto& mailbox) { return mailbox->header.sent > message; });
  }

  Clock::duration TransferTime(const Collective& collective) const {
    const size_t bytes_per_second = Setting("EMULATED_NCCL_BYTES_PER_SECOND", 0);
    const auto is_local = [this](const auto& mailbox) { return mailbox->header.host == mailboxes_[0]->header.host; };
    if (bytes_per_second == 0 || std::ranges::all_of(mailboxes_, is_local)) return {};
    double sent_bytes = collective.bytes() * (ranks - 1.0) / ranks;
    if (collective.kind == Kind::kAllReduce) sent_bytes *= 2;
    if (collective.kind == Kind::kAllToAll) sent_bytes /= 2;
    const std::chrono::duration<double> time(sent_bytes / bytes_per_second);
    // Without a limit, the large collectives of the calibration would take minutes on a link that slows a small model.
    const std::chrono::duration<double> max_time(Setting("EMULATED_NCCL_MAX_TRANSFER_MS", 100) / 1000.0);
    // NCCL picks its algorithm by size. Between two nodes, its ring sends 1.5 times as much as its tree.
    const bool is_ring =
        collective.kind == Kind::kAllReduce && collective.bytes() < Setting("EMULATED_NCCL_RING_BELOW_BYTES", 0);
    return std::chrono::duration_cast<Clock::duration>(std::min(time, max_time) * (is_ring ? 1.5 : 1));
  }

  void Send(const Collective& collective, char* address) {
    if (is_aborted_) return;
    mailboxes_[rank]->Send(collective, address);
    std::memset(address, 0xff, collective.bytes());
  }

  void Receive(const Collective& collective, size_t message, char* address) const {
    if (is_aborted_) return;
    for (int from = 0; from < ranks; from++) {
      if (mailboxes_[from]->header.collectives[message % 2] == collective) continue;
      Reject("rank " + std::to_string(from) + " did not launch the " + collective.name() + " of " +
             std::to_string(collective.bytes()) + " bytes");
    }
    const size_t bytes = collective.bytes(), shard_bytes = bytes / ranks, row_bytes = shard_bytes / 2;
    const auto reduce = collective.type == hayate::nccl::kBFloat16 ? &Group::Reduce<uint16_t> : &Group::Reduce<float>;
    switch (collective.kind) {
      case Kind::kAllReduce:
        for (int owner = 0; owner < ranks; owner++) (this->*reduce)(collective, message, owner, address);
        return;
      case Kind::kReduceScatter:
        return (this->*reduce)(collective, message, rank, address);
      case Kind::kAllGather:
        for (int from = 0; from < ranks; from++)
          mailboxes_[from]->Read(message, from * shard_bytes, shard_bytes, address + from * shard_bytes);
        return;
      case Kind::kAllToAll:
        mailboxes_[rank]->Read(message, 0, bytes, address);
        for (int from = 0; from < ranks; from++) {
          char* const row = address + (ranks + from) * row_bytes;
          if (from != rank) mailboxes_[from]->Read(message, rank * row_bytes, row_bytes, row);
        }
        return;
      case Kind::kBroadcast:
        return mailboxes_[0]->Read(message, 0, bytes, address);
    }
  }

  // Sums the shard of `owner`. As in a ring, the order of a sum depends on the element's position in the collective.
  template <typename T>
  void Reduce(const Collective& collective, size_t message, int owner, char* address) const {
    const size_t first = collective.elements * owner / ranks, end = collective.elements * (owner + 1) / ranks;
    const std::span<T> sums(reinterpret_cast<T*>(address) + first, end - first);
    std::vector<T> terms(sums.size());
    mailboxes_[owner]->Read(message, first * sizeof(T), sums.size_bytes(), sums.data());
    for (int hop = 1; hop < ranks; hop++) {
      mailboxes_[(owner + hop) % ranks]->Read(message, first * sizeof(T), sums.size_bytes(), terms.data());
      for (size_t at = 0; at < sums.size(); at++) sums[at] = Sum(sums[at], terms[at]);
    }
  }

  std::vector<std::unique_ptr<Mailbox>> mailboxes_;
  std::atomic<bool> is_aborted_ = false;
  size_t messages_ = 0;
  // The end of the collective that was enqueued last.
  Fence last_;
  // When the running collective ends.
  Clock::time_point arrival_;
};

}  // namespace emulated
