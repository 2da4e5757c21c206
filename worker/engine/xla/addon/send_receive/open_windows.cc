// Sets up peer-to-peer memory windows between ranks on one host; see all_reduce/windows.h.
#include <algorithm>
#include <functional>
#include <string_view>
#include <utility>

#include "send_receive/thread.h"

namespace hayate::send_receive {

namespace {

// Derives a shared memory name from the NCCL unique id, which only this group's ranks know.
std::string NameOf(const UniqueIds& unique_id, size_t opening) {
  const std::string_view bytes(reinterpret_cast<const char*>(&unique_id), sizeof(unique_id));
  return "hayate-" + std::to_string(std::hash<std::string_view>()(bytes)) + "-" + std::to_string(opening);
}

}  // namespace

void AllReduceThread::OpenWindows() {
  const int ranks = membership_.world_size;
  if (!opens_windows_ || ranks == 1 || ranks > RankMemories::kMax) return;
  constexpr size_t kSlotCounters = 2 * RankMemories::kMax;
  auto numbers =
      std::make_unique<SharedCounters>(NameOf(membership_.unique_id, openings_++), kAbortFlag + 1 + kSlotCounters);
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    counters_ = std::move(numbers);
  }
  // A window has the same size on all ranks.
  const size_t bytes = MinOverRanks(0, arena_->is_shareable ? arena_->bytes() : 0);
  counters_->Unlink();
  if (bytes == 0) return;
  const nccl::Communicator communicator = channels_[0].communicator;
  constexpr int kForCollectives = 1;
  const nccl::Result result = nccl_.register_window(communicator, arena_->start(), bytes, &window_, kForCollectives);
  // Registration is asynchronous even on success, so wait for the handle.
  Await(channels_[0], result == nccl::kSuccess ? nccl::kInProgress : result);
  if (window_ != nullptr) {
    windows_ =
        std::make_unique<RankWindows>(nccl_, window_, arena_->start(), membership_.rank, ranks, kernels_, *counters_);
  }
  const bool has_peer_access = windows_ != nullptr && windows_->HasPeerAccess();
  has_windows_ = MinOverRanks(1, has_peer_access && bytes == arena_->bytes()) == 1;
  if (!has_windows_) windows_.reset();
}

void AllReduceThread::CloseWindows() {
  windows_.reset();
  if (window_ != nullptr) Await(channels_[0], nccl_.remove_window(channels_[0].communicator, window_));
  window_ = nullptr;
  has_windows_ = false;
  const std::lock_guard<std::mutex> lock(mutex_);
  counters_.reset();
}

uint64_t AllReduceThread::MinOverRanks(size_t slot, uint64_t own) {
  const size_t first = kAbortFlag + 1 + slot * RankMemories::kMax;
  counters_->Write(first + membership_.rank, own + 1);  // 0 means not written yet
  const auto since = Clock::now();
  uint64_t least = own;
  for (int rank = 0; rank < membership_.world_size; rank++) {
    uint64_t value = 0;
    while ((value = counters_->Read(first + rank)) == 0) {
      ThrowIfCancelled();
      ThrowIfTimedOut(since, "other ranks did not open their memory windows");
      std::this_thread::sleep_for(std::chrono::microseconds(50));
    }
    least = std::min(least, value - 1);
  }
  return least;
}

}  // namespace hayate::send_receive
