#include "send_receive/windows.h"

#include <algorithm>

namespace hayate::send_receive {
namespace {

// A signal packs the bucket's sequence number (upper bits) and its element offset in the sender's window (lower bits,
// enough for 512 GiB). Sequence numbers wrap after 67 million buckets, which is safe because stream waits compare
// cyclically.
constexpr int kOffsetBits = 38;

constexpr uint64_t SignalOf(uint64_t sequence, uint64_t first) { return sequence << kOffsetBits | first; }

// Alignment of each rank's chunk in elements, for vectorized loads.
constexpr size_t kAlignment = 16;

}  // namespace

RankWindows::RankWindows(const nccl::Library& nccl, void* handle, char* own, int rank, int ranks,
                         const ReductionKernels& kernels, SharedCounters& signals)
    : driver_(cuda::Load()), kernels_(kernels), signals_(signals), rank_(rank), ranks_(ranks) {
  for (int of = 0; of < ranks_; of++) {
    void* start = nullptr;
    if (nccl.peer_pointer(handle, 0, of, &start) == nccl::kSuccess) memories_.starts[of] = static_cast<char*>(start);
  }
  memories_.starts[rank] = own;
}

bool RankWindows::HasPeerAccess() const {
  return std::all_of(memories_.starts, memories_.starts + ranks_, [](const char* start) { return start != nullptr; });
}

void RankWindows::Add(size_t channel, Gradients gradients, size_t length, cuda::Stream stream) {
  const size_t first = (gradients.address - memories_.starts[rank_]) / ElementBytes(gradients.type);
  const uint64_t sequence = ++sequences_[channel];
  Barrier(channel, kReady, SignalOf(sequence, first), stream);
  const size_t part = (length / ranks_ / kAlignment + 1) * kAlignment;
  const size_t start = std::min(length, rank_ * part), end = std::min(length, start + part);
  if (end > start) {
    const auto* const offsets =
        reinterpret_cast<const uint64_t*>(signals_.AddressOf(Number(rank_, 0, channel, kReady)));
    const uint64_t expected = SignalOf(sequence, 0) >> kOffsetBits;
    kernels_.AddInPlace(gradients.type, memories_, offsets, expected, ranks_, start, end - start, stream);
  }
  Barrier(channel, kAdded, SignalOf(sequence, 0), stream);
}

void RankWindows::Release() {
  // Far ahead of any value that a channel is currently waiting for.
  constexpr uint64_t kFar = uint64_t{1} << 62;
  for (size_t channel = 0; channel < kAllReduceChannels; channel++) {
    for (int from = 0; from < ranks_; from++) {
      for (const Signal signal : {kReady, kAdded}) {
        signals_.Write(Number(rank_, from, channel, signal), SignalOf(sequences_[channel], 0) + kFar);
      }
    }
  }
}

void RankWindows::Barrier(size_t channel, Signal signal, uint64_t number, cuda::Stream stream) const {
  for (int step = 0; step < ranks_; step++) {
    const int to = (rank_ + step) % ranks_;
    const cuda::Pointer theirs = signals_.AddressOf(Number(to, rank_, channel, signal));
    cuda::Check(driver_.write_number(stream, theirs, number, 0), "signalling a peer");
  }
  // Wait only for peers, and compare sequence numbers without the offset bits.
  const uint64_t least = number >> kOffsetBits << kOffsetBits;
  for (int from = 0; from < ranks_; from++) {
    if (from == rank_) continue;
    const cuda::Pointer own = signals_.AddressOf(Number(rank_, from, channel, signal));
    cuda::Check(driver_.wait_number(stream, own, least, 0), "waiting for a rank");
  }
}

}  // namespace hayate::send_receive
