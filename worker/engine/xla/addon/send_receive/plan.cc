#include "send_receive/plan.h"

#include <algorithm>
#include <cmath>

#include "failure.h"

namespace hayate::send_receive {
namespace {

class Reader {
 public:
  Reader(const double* numbers, size_t count) : next_(numbers), end_(numbers + count) {}

  bool IsAtEnd() const { return next_ == end_; }
  // Reads the next value. Throws Failure unless it is an integer in [0, limit].
  size_t Next(size_t limit) {
    if (IsAtEnd()) ThrowInvalidArgument("the all-reduce plan is truncated");
    const double number = *next_++;
    if (!(number >= 0 && number <= static_cast<double>(limit)) || number != std::floor(number)) {
      ThrowInvalidArgument("the all-reduce plan contains " + std::to_string(number) + ", expected an integer up to " +
                           std::to_string(limit));
    }
    return static_cast<size_t>(number);
  }

 private:
  const double* next_;
  const double* const end_;
};

constexpr size_t kMax = size_t{1} << 52;

}  // namespace

std::vector<AllReduceBucket> AllReducePlanOf(std::span<const double> numbers, int world_size,
                                             std::span<const size_t> received) {
  const auto ranks = static_cast<size_t>(world_size);
  std::vector<AllReduceBucket> buckets;
  for (Reader read(numbers.data(), numbers.size()); !read.IsAtEnd();) {
    AllReduceBucket& bucket = buckets.emplace_back();
    bucket.channel = read.Next(received.size() - 1);
    bucket.elements = read.Next(kMax);
    const size_t capacity = received[bucket.channel];
    for (size_t steps = read.Next(kMax); steps > 0; steps--) {
      if (const size_t messages = read.Next(kMax); messages > 0) {
        Transfer transfer;
        for (size_t at = 0; at < messages; at++) {
          const bool is_sent = read.Next(1) == 1;
          const int peer = static_cast<int>(read.Next(ranks - 1));
          const bool in_bucket = read.Next(1) == 1;
          const size_t space = in_bucket ? bucket.elements : capacity;
          const size_t offset = read.Next(space);
          transfer.push_back({is_sent, peer, in_bucket, offset, read.Next(space - offset)});
        }
        bucket.steps.emplace_back(std::move(transfer));
      } else {
        const size_t offset = read.Next(bucket.elements), length = read.Next(bucket.elements - offset);
        const size_t others = read.Next(ranks - 1), before = read.Next(others);
        const size_t stride = others == 0 ? 0 : read.Next(capacity / others);
        if (length > stride) ThrowInvalidArgument("received gradients overlap in the all-reduce plan");
        bucket.steps.emplace_back(Addition{offset, length, static_cast<int>(others), static_cast<int>(before), stride});
      }
    }
  }
  return buckets;
}

}  // namespace hayate::send_receive
