// The memory of all ranks, as far as this GPU can read and write it. That is so for ranks of one host whose GPUs reach each other
// over NVLink or PCIe, or are one and the same. Such ranks add a bucket where their gradients lie: each adds one part of it over all
// ranks, and writes the sums to all of them. Compared with messages, nothing is copied before it is added, and no kernel waits for
// other ranks.
//
// Before the additions each rank tells the others where its gradients lie, and waits until all have done so. After them all wait for
// each other once more. The streams write and await these signals, without a kernel.
#pragma once

#include <array>
#include <cstdint>

#include "gpu/all_reduce/nccl.h"
#include "gpu/all_reduce/shared_numbers.h"
#include "gpu/kernels/kernels.h"

namespace hayate {

class RankWindows {
 public:
  static constexpr size_t kChannels = 2;
  // How many numbers all signals are.
  static constexpr size_t kSignals = kChannels * 2 * RankMemories::kMax * RankMemories::kMax;

  // `own` begins with the window of this rank. `handle` is that of NCCL for all of them. The signals are 0 at first.
  RankWindows(const nccl::Library& nccl, void* handle, float* own, int rank, int ranks, const GpuKernels& kernels,
              SharedNumbers& signals);

  // Whether this GPU reaches the memory of all ranks.
  bool AreReached() const;
  // Adds a bucket over all ranks, in place. It begins at an element of this rank's memory. All ranks call this for the same buckets
  // of a channel, in the same order.
  void Add(size_t channel, size_t first, size_t length, cuda::Stream stream);
  // Ends what the streams wait for now. Other ranks may still signal, so call this until the streams have done everything.
  // Buckets that are not added yet stay as they are.
  void Release();

 private:
  // Either all gradients of a rank are ready, or it has added its part.
  enum Signal : size_t { kReady, kAdded };
  // The number of the signal that rank `to` gets from rank `from`.
  static constexpr size_t Number(int to, int from, size_t channel, Signal signal) {
    return ((to * kChannels + channel) * 2 + signal) * RankMemories::kMax + from;
  }
  void Meet(size_t channel, Signal signal, uint64_t number, cuda::Stream stream) const;

  const cuda::Driver& driver_;
  const GpuKernels& kernels_;
  SharedNumbers& signals_;
  const int rank_, ranks_;
  RankMemories memories_{};
  // Number of buckets that each channel has added.
  std::array<uint64_t, kChannels> turns_{};
};

}  // namespace hayate
