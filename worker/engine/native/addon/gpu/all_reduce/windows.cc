#include "gpu/all_reduce/windows.h"

#include <algorithm>

namespace hayate {
namespace {

// A signal has the bucket's turn in its upper bits. In the lower ones is the bucket's first element in the memory of the rank that
// sends the signal: enough for 1 TiB. After 67 million buckets the turns begin anew, which does not disturb streams that wait.
constexpr int kPlaceBits = 38;

constexpr uint64_t SignalOf(uint64_t turn, uint64_t first) { return turn << kPlaceBits | first; }

// Each rank's part begins at a multiple of so many elements, so that kernels can load several at once.
constexpr size_t kAlignment = 16;

}  // namespace

RankWindows::RankWindows(const nccl::Library& nccl, void* handle, float* own, int rank, int ranks, const GpuKernels& kernels,
                         SharedNumbers& signals)
    : driver_(cuda::Load()), kernels_(kernels), signals_(signals), rank_(rank), ranks_(ranks) {
  for (int of = 0; of < ranks_; of++) {
    void* start = nullptr;
    if (nccl.peer_pointer(handle, 0, of, &start) == nccl::kSuccess) memories_.starts[of] = static_cast<float*>(start);
  }
  memories_.starts[rank] = own;
}

bool RankWindows::AreReached() const {
  return std::all_of(memories_.starts, memories_.starts + ranks_, [](const float* start) { return start != nullptr; });
}

void RankWindows::Add(size_t channel, size_t first, size_t length, cuda::Stream stream) {
  const uint64_t turn = ++turns_[channel];
  Meet(channel, kReady, SignalOf(turn, first), stream);
  const size_t part = (length / ranks_ / kAlignment + 1) * kAlignment;
  const size_t start = std::min(length, rank_ * part), end = std::min(length, start + part);
  if (end > start) {
    const auto* const places = reinterpret_cast<const uint64_t*>(signals_.AddressOf(Number(rank_, 0, channel, kReady)));
    const uint64_t expected = SignalOf(turn, 0) >> kPlaceBits;
    kernels_.AddInPlace(memories_, places, expected, ranks_, start, end - start, stream);
  }
  Meet(channel, kAdded, SignalOf(turn, 0), stream);
}

void RankWindows::Release() {
  // More than any number that a channel waits for by now.
  constexpr uint64_t kFar = uint64_t{1} << 62;
  for (size_t channel = 0; channel < kChannels; channel++) {
    for (int from = 0; from < ranks_; from++) {
      for (const Signal signal : {kReady, kAdded}) {
        signals_.Write(Number(rank_, from, channel, signal), SignalOf(turns_[channel], 0) + kFar);
      }
    }
  }
}

void RankWindows::Meet(size_t channel, Signal signal, uint64_t number, cuda::Stream stream) const {
  for (int step = 0; step < ranks_; step++) {
    const int to = (rank_ + step) % ranks_;
    const cuda::Pointer theirs = signals_.AddressOf(Number(to, rank_, channel, signal));
    cuda::Check(driver_.write_number(stream, theirs, number, 0), "telling a rank of a bucket");
  }
  // A rank's own signal is there already. The others' turns are compared, whatever the lower bits are.
  const uint64_t least = number >> kPlaceBits << kPlaceBits;
  for (int from = 0; from < ranks_; from++) {
    if (from == rank_) continue;
    const cuda::Pointer own = signals_.AddressOf(Number(rank_, from, channel, signal));
    cuda::Check(driver_.wait_number(stream, own, least, 0), "waiting for a rank");
  }
}

}  // namespace hayate
