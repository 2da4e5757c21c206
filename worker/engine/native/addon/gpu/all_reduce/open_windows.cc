// How ranks of one host open their memory for each other, see gpu/all_reduce/windows.h.
#include <algorithm>
#include <functional>
#include <string_view>
#include <utility>

#include "gpu/all_reduce/thread.h"

namespace hayate {

using cuda::Check;

namespace {

// Only the ranks of one exchange know its NCCL unique id.
std::string NameOf(const UniqueIds& unique_id, size_t opening) {
  const std::string_view bytes(reinterpret_cast<const char*>(&unique_id), sizeof(unique_id));
  return "hayate-" + std::to_string(std::hash<std::string_view>()(bytes)) + "-" + std::to_string(opening);
}

}  // namespace

void AllReduceThread::OpenWindows() {
  const int ranks = membership_.world_size;
  if (!opens_windows_ || ranks == 1 || ranks > RankMemories::kMax) return;
  // Abort lets the streams finish before it ends NCCL. A message to a lost rank would never finish.
  for (const Channel& channel : channels_) AwaitStream(channel);
  constexpr size_t kAnswers = 2 * RankMemories::kMax;
  auto numbers = std::make_unique<SharedNumbers>(NameOf(membership_.unique_id, openings_++), kEnded + 1 + kAnswers);
  {
    const std::lock_guard<std::mutex> alone(mutex_);
    numbers_ = std::move(numbers);
  }
  const bool can = memory_ != nullptr && nccl_.peer_pointer != nullptr;
  const auto [start, bytes] = can ? memory_->Range() : std::pair<char*, size_t>();
  // A window has the same size on all ranks.
  window_bytes_ = MinOverRanks(0, bytes);
  numbers_->Unname();
  if (window_bytes_ == 0) return;
  const nccl::Communicator communicator = channels_[0].communicator;
  constexpr int kForCollectives = 1;
  const nccl::Result result = nccl_.register_window(communicator, start, window_bytes_, &window_, kForCollectives);
  // Success only means that NCCL has begun. The handle comes later.
  Await(channels_[0], result == nccl::kSuccess ? nccl::kInProgress : result);
  if (window_ != nullptr) {
    auto* const own = reinterpret_cast<float*>(start);
    windows_ = std::make_unique<RankWindows>(nccl_, window_, own, membership_.rank, ranks, kernels_, *numbers_);
  }
  const bool is_reached = windows_ != nullptr && windows_->AreReached();
  // Gradients in memory that came later are added in the receive buffers, which must be in the window for that.
  const bool fits = std::all_of(plan_.begin(), plan_.end(), [&, start = start](const AllReduceBucket& bucket) {
    return reinterpret_cast<char*>(channels_[bucket.channel].received + bucket.elements) <= start + window_bytes_;
  });
  has_windows_ = MinOverRanks(1, is_reached && fits) == 1;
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
  const std::lock_guard<std::mutex> alone(mutex_);
  numbers_.reset();
}

uint64_t AllReduceThread::MinOverRanks(size_t question, uint64_t own) {
  const size_t first = kEnded + 1 + question * RankMemories::kMax;
  numbers_->Write(first + membership_.rank, own + 1);  // 0 is no answer yet
  const auto since = Clock::now();
  uint64_t least = own;
  for (int rank = 0; rank < membership_.world_size; rank++) {
    uint64_t answer = 0;
    while ((answer = numbers_->Read(first + rank)) == 0) {
      ThrowIfCancelled();
      ExpectInTime(since, "other ranks did not open their memory");
      std::this_thread::sleep_for(std::chrono::microseconds(50));
    }
    least = std::min(least, answer - 1);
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
  // Gradients in memory that came later are added in the receive buffer, which is not needed otherwise.
  const auto own = reinterpret_cast<cuda::Pointer>(numbers), received = reinterpret_cast<cuda::Pointer>(channel.received);
  Check(driver_.on_device(received, own, bytes, stream), "copying gradients");
  windows_->Add(number, channel.received - start, elements, stream);
  Check(driver_.on_device(own, received, bytes, stream), "copying gradients");
}

}  // namespace hayate
