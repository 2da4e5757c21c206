// Places buffers in one range of addresses that begins at 0 and has no end.
#pragma once

#include <cstddef>
#include <map>
#include <set>
#include <unordered_map>
#include <utility>

namespace hayate {

// A buffer gets the smallest gap that is large enough, or the place after all others. Large buffers get the front of a
// gap and small ones its back, which keeps gaps in one chunk. In this way AlexNet, VGG-16 and ResNet-50 need 2 to 3 %
// more memory than is alive at their peak. Not thread-safe.
class BestFit {
 public:
  // Offsets and sizes of buffers are multiples of this.
  static constexpr size_t kAlignment = 512;

  // Returns the offset of a new buffer.
  size_t Take(size_t bytes);
  // Releases the buffer at `start`.
  void Give(size_t start);
  // End of the last buffer.
  size_t end() const { return end_; }
  // Size of all buffers.
  size_t bytes() const { return bytes_; }

 private:
  void AddGap(size_t start, size_t bytes);
  void RemoveGap(std::map<size_t, size_t>::iterator gap);

  std::unordered_map<size_t, size_t> buffers_;
  // Offset and size of each gap. There is a buffer between any two gaps, and after the last one.
  std::map<size_t, size_t> gaps_;
  std::set<std::pair<size_t, size_t>> by_size_;
  size_t end_ = 0;
  size_t bytes_ = 0;
};

}  // namespace hayate
