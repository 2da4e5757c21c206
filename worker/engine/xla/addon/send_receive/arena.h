// The memory of one all-reduce plan. It is outside XLA's allocator, so that peers can map it (ADR 19).
#pragma once

#include <array>
#include <functional>
#include <memory>

#include "collectives/nccl.h"

namespace hayate::send_receive {

// Channel 0 is for urgent buckets, channel 1 for the others. Each has a communicator and a stream.
inline constexpr size_t kAllReduceChannels = 2;
// The size limit of a bucket that starts and ends on the host.
inline constexpr size_t kHostBucketBytes = 4096;

// One zero-initialized device allocation: the gradients, then each channel's staging and receive buffer.
class Arena {
 public:
  struct Sizes {
    size_t gradient_bytes;
    std::array<size_t, kAllReduceChannels> receive_elements;
  };

  // If `nccl` is not null, it allocates the memory, which can then be registered as a window.
  Arena(const Sizes& sizes, size_t buckets, const nccl::Library* nccl, cuda::Stream compute);

  char* start() const { return device_.get(); }
  size_t bytes() const { return bytes_; }
  // The device side of a host bucket. Stream order lets the buckets of a channel share it.
  char* staging(size_t channel) const { return start() + channel_offsets_[channel]; }
  char* received(size_t channel) const { return staging(channel) + kHostBucketBytes; }
  // The page-locked side of a host bucket.
  char* pinned(size_t bucket) const { return pinned_.get() + bucket * kHostBucketBytes; }

  const size_t gradient_bytes;
  const bool is_shareable;

 private:
  using Memory = std::unique_ptr<char, std::function<void(char*)>>;
  static Memory AllocateOnDevice(size_t bytes, const nccl::Library* nccl);

  size_t bytes_;
  std::array<size_t, kAllReduceChannels> channel_offsets_;
  Memory device_, pinned_;
};

}  // namespace hayate::send_receive
