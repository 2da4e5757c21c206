// Peer-to-peer all-reduce for ranks on one host whose GPUs are connected by NVLink or PCIe, or that share a GPU. A
// window is a rank's memory as mapped by its peers. Each rank reduces one chunk of the bucket directly from all windows
// and writes the result back to all of them. Unlike send/recv, this needs no staging copies, and no kernel spins on
// other ranks.
//
// A barrier before the reduction publishes each rank's gradient offset, and a second barrier follows it. Both use
// stream memory operations instead of kernels.
#pragma once

#include <array>
#include <cstdint>

#include "send_receive/arena.h"
#include "collectives/nccl.h"
#include "send_receive/shared_counters.h"
#include "send_receive/kernels.h"

namespace hayate::send_receive {

class RankWindows {
 public:
  // Number of shared counters used for signals.
  static constexpr size_t kSignals = kAllReduceChannels * 2 * RankMemories::kMax * RankMemories::kMax;

  // `own` is the start of this rank's window and `handle` is the NCCL window handle. `signals` must start at 0.
  RankWindows(const nccl::Library& nccl, void* handle, char* own, int rank, int ranks, const ReductionKernels& kernels,
              SharedCounters& signals);

  // Whether this GPU has peer access to every rank's window.
  bool HasPeerAccess() const;
  // All-reduces a bucket in place. It must be inside this rank's window. All ranks must pass a channel's
  // buckets in the same order.
  void Add(size_t channel, Gradients gradients, size_t length, cuda::Stream stream);
  // Unblocks the streams' current waits. Peers may overwrite the signals, so call this repeatedly until the streams
  // drain. Pending buckets are left unreduced.
  void Release();

 private:
  // kReady: the sender's gradient is ready. kAdded: the sender has reduced its chunk.
  enum Signal : size_t { kReady, kAdded };
  // Counter index of a signal from rank `from` to rank `to`.
  static constexpr size_t Number(int to, int from, size_t channel, Signal signal) {
    return ((to * kAllReduceChannels + channel) * 2 + signal) * RankMemories::kMax + from;
  }
  void Barrier(size_t channel, Signal signal, uint64_t number, cuda::Stream stream) const;

  const cuda::Driver& driver_;
  const ReductionKernels& kernels_;
  SharedCounters& signals_;
  const int rank_, ranks_;
  RankMemories memories_{};
  // Per-channel sequence number of the latest bucket.
  std::array<uint64_t, kAllReduceChannels> sequences_{};
};

}  // namespace hayate::send_receive
