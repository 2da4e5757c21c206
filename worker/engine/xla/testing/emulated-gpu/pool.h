// A model of XLA's best-fit allocator. The rules are those of xla/tsl/framework/bfc_allocator.cc.
#pragma once

#include <set>
#include <vector>

#include "memory.h"

namespace emulated {

class Pool {
 public:
  struct Statistics {
    size_t limit_bytes, pool_bytes = 0, used_bytes = 0, peak_bytes = 0, largest_bytes = 0;
  };

  // Even a preallocated pool takes its region only at the first allocation.
  Pool(size_t limit_bytes, bool preallocates)
      : statistics_{limit_bytes},
        region_bytes_(Rounded(preallocates ? limit_bytes : std::min(limit_bytes, 2 * kMiB))) {}

  // Returns null if there is no room. The chunk is free again once the last copy of the pointer is gone.
  std::shared_ptr<char> Allocate(size_t requested_bytes) {
    const size_t bytes = Rounded(requested_bytes);
    const std::lock_guard lock(mutex_);
    if (free_.lower_bound({bytes, nullptr}) == free_.end() && !Extend(bytes)) return nullptr;
    char* const address = free_.extract(free_.lower_bound({bytes, nullptr})).value().second;
    Chunk& chunk = chunks_.at(address);
    const size_t spare_bytes = chunk.bytes - bytes;
    if (spare_bytes >= std::min(bytes, kMaxWasteBytes)) {
      AddFree(address + bytes, {spare_bytes, chunk.region});
      chunk.bytes = bytes;
    }
    statistics_.used_bytes += chunk.bytes;
    statistics_.peak_bytes = std::max(statistics_.peak_bytes, statistics_.used_bytes);
    statistics_.largest_bytes = std::max(statistics_.largest_bytes, chunk.bytes);
    return std::shared_ptr<char>(address, [this](char* freed) { Free(freed); });
  }

  Statistics statistics() {
    const std::lock_guard lock(mutex_);
    return statistics_;
  }

  void ClearStatistics() {
    const std::lock_guard lock(mutex_);
    statistics_.peak_bytes = statistics_.used_bytes;
    statistics_.largest_bytes = 0;
  }

 private:
  struct Chunk {
    size_t bytes;
    size_t region;
  };

  static constexpr size_t kAlignmentBytes = 256;
  // A chunk is split if its rest is as large as the request, or as this.
  static constexpr size_t kMaxWasteBytes = 128 * kMiB;

  static size_t Rounded(size_t bytes) { return (bytes + kAlignmentBytes - 1) / kAlignmentBytes * kAlignmentBytes; }

  // Regions double in size, and are never returned. If the driver refuses one, XLA asks for 10 % less.
  bool Extend(size_t needed_bytes) {
    const size_t allowed_bytes = (statistics_.limit_bytes - statistics_.pool_bytes) / kAlignmentBytes * kAlignmentBytes;
    if (needed_bytes > allowed_bytes) return false;
    const bool was_large_enough = needed_bytes <= region_bytes_;
    while (region_bytes_ < needed_bytes) region_bytes_ *= 2;
    size_t bytes = std::min(region_bytes_, allowed_bytes);
    DeviceMemory::Allocation region;
    while ((region = Memory().Allocate(bytes, "pool")) == nullptr) {
      bytes = std::min(Rounded(bytes * 0.9), bytes - kAlignmentBytes);
      if (bytes < needed_bytes) return false;
    }
    if (was_large_enough) region_bytes_ *= 2;
    statistics_.pool_bytes += bytes;
    AddFree(region.get(), {bytes, regions_.size()});
    regions_.push_back(region);
    return true;
  }

  void AddFree(char* address, const Chunk& chunk) {
    chunks_[address] = chunk;
    free_.emplace(chunk.bytes, address);
  }

  void Free(char* address) {
    const std::lock_guard lock(mutex_);
    Chunk merged = chunks_.extract(address).mapped();
    statistics_.used_bytes -= merged.bytes;
    const auto absorb = [&](auto neighbor) {
      const auto [start, chunk] = *neighbor;
      if (chunk.region != merged.region || free_.erase({chunk.bytes, start}) == 0) return;
      chunks_.erase(neighbor);
      address = std::min(address, start);
      merged.bytes += chunk.bytes;
    };
    if (const auto next = chunks_.upper_bound(address); next != chunks_.end()) absorb(next);
    if (const auto next = chunks_.upper_bound(address); next != chunks_.begin()) absorb(std::prev(next));
    AddFree(address, merged);
  }

  std::mutex mutex_;
  Statistics statistics_;
  // The size of the next region.
  size_t region_bytes_;
  std::vector<DeviceMemory::Allocation> regions_;
  std::map<char*, Chunk> chunks_;
  // By size, then by address.
  std::set<std::pair<size_t, char*>> free_;
};

}  // namespace emulated
