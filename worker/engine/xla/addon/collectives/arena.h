// The memory on which collectives run. It is one buffer in XLA's pool, of which executions only get views, so XLA never
// moves or reuses it.
#pragma once

#include <functional>
#include <memory>
#include <span>

#include "cuda/driver.h"
#include "pjrt/client.h"

namespace hayate {

// Limits of the buckets that start and end on the host.
inline constexpr size_t kHostBucketBytes = 4096, kHostBuckets = 8;

// Zero-initialized device memory, and page-locked memory for the host buckets. No stream may be using the arena when it
// is destroyed, since the pool reuses its memory at once.
class Arena {
 public:
  Arena(Client& client, size_t gradient_bytes);

  std::span<char> gradients() const { return {device_.get() + kHostBucketBytes, gradient_bytes_}; }
  // The device memory of the host buckets. They can all share it, because their collectives run in stream order.
  char* staging() const { return device_.get(); }
  // Throws Failure unless `slot` is below kHostBuckets.
  char* pinned(size_t slot) const;

 private:
  using Memory = std::unique_ptr<char, std::function<void(char*)>>;

  const size_t gradient_bytes_;
  Memory device_, pinned_;
};

}  // namespace hayate
