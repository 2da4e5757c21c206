// Sets up peer-to-peer memory windows between ranks on one host; see gpu/all_reduce/windows.h.
#include <algorithm>
#include <functional>
#include <string_view>
#include <utility>

#include "gpu/all_reduce/thread.h"

namespace hayate {

using cuda::Check;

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
  // Drain NCCL transfers first. Once windows are open, Abort waits for the streams before aborting NCCL, and a transfer
  // to a lost rank would never finish.
  for (const Channel& channel : channels_) AwaitStream(channel);
  constexpr size_t kSlotCounters = 2 * RankMemories::kMax;
  auto numbers =
      std::make_unique<SharedCounters>(NameOf(membership_.unique_id, openings_++), kAbortFlag + 1 + kSlotCounters);
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    counters_ = std::move(numbers);
  }
  const bool can = memory_ != nullptr && nccl_.peer_pointer != nullptr;
  const auto [start, bytes] = can ? memory_->Range() : std::pair<char*, size_t>();
  // A window has the same size on all ranks.
  window_bytes_ = MinOverRanks(0, bytes);
  counters_->Unlink();
  if (window_bytes_ == 0) return;
  const nccl::Communicator communicator = channels_[0].communicator;
  constexpr int kForCollectives = 1;
  const nccl::Result result = nccl_.register_window(communicator, start, window_bytes_, &window_, kForCollectives);
  // Registration is asynchronous even on success, so wait for the handle.
  Await(channels_[0], result == nccl::kSuccess ? nccl::kInProgress : result);
  if (window_ != nullptr) {
    auto* const own = reinterpret_cast<float*>(start);
    windows_ = std::make_unique<RankWindows>(nccl_, window_, own, membership_.rank, ranks, kernels_, *counters_);
  }
  const bool has_peer_access = windows_ != nullptr && windows_->HasPeerAccess();
  // Gradients outside the window are staged through the receive buffers, which must therefore be inside the window.
  const bool fits = std::all_of(plan_.begin(), plan_.end(), [&, start = start](const AllReduceBucket& bucket) {
    return reinterpret_cast<char*>(channels_[bucket.channel].received + bucket.elements) <= start + window_bytes_;
  });
  has_windows_ = MinOverRanks(1, has_peer_access && fits) == 1;
  if (!has_windows_) windows_.reset();
}

void AllReduceThread::CloseWindows() {
  if (windows_ != nullptr) {
    for (const Channel& channel : channels_) AwaitStream(channel);
  }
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

void AllReduceThread::AddInWindows(size_t number, float* numbers, size_t elements) {
  const Channel& channel = channels_[number];
  const cuda::Stream stream = channel.stream.get();
  auto* const start = reinterpret_cast<float*>(memory_->Range().first);
  const size_t first = numbers - start, bytes = elements * sizeof(float);
  if (numbers >= start && (first + elements) * sizeof(float) <= window_bytes_) {
    windows_->Add(number, first, elements, stream);
    return;
  }
  // The gradient is outside the window, so stage it through the otherwise unused receive buffer.
  const auto own = reinterpret_cast<cuda::Pointer>(numbers),
             received = reinterpret_cast<cuda::Pointer>(channel.received);
  Check(driver_.on_device(received, own, bytes, stream), "copying gradients");
  windows_->Add(number, channel.received - start, elements, stream);
  Check(driver_.on_device(own, received, bytes, stream), "copying gradients");
}

}  // namespace hayate
