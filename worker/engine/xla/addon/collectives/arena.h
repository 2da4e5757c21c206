// The memory on which collectives run. It is one buffer in XLA's memory pool. XLA executions only get views of the
// buffer, so XLA never moves or reuses the buffer.
#pragma once

#include <functional>
#include <memory>
#include <span>

#include "cuda/driver.h"
#include "pjrt/client.h"

namespace hayate {

// The size and number of host buckets. A host bucket is a small buffer for all-reducing values in host memory.
inline constexpr size_t kHostBucketBytes = 4096, kHostBuckets = 8;

// Holds zero-initialized device memory, and page-locked memory for the host buckets. Destroy an arena only when no
// stream uses it, because XLA's memory pool reuses the device memory immediately.
class Arena {
 public:
  Arena(Client& client, size_t gradient_bytes);

  std::span<char> gradients() const { return {device_.get() + kHostBucketBytes, gradient_bytes_}; }
  // The device staging buffer. All host buckets share it, since their collectives run one after another.
  char* staging() const { return device_.get(); }
  // Throws Failure unless `slot` is below kHostBuckets.
  char* pinned(size_t slot) const;

 private:
  using Memory = std::unique_ptr<char, std::function<void(char*)>>;

  const size_t gradient_bytes_;
  Memory device_, pinned_;
};

}  // namespace hayate
