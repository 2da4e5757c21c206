// What the GPU of one rank does to add each bucket over all ranks. worker/communication/device/plan.ts plans it. Offsets and
// lengths are in elements.
#pragma once

#include <cstddef>
#include <variant>
#include <vector>

namespace hayate {

struct AllReduceMessage {
  bool is_sent;  // otherwise received
  int peer;
  bool in_bucket;  // otherwise in the receive buffer
  size_t offset, length;
};
// Messages that are sent and received at the same time.
using Transfer = std::vector<AllReduceMessage>;

// See DeviceStep in worker/communication/device/steps.ts.
struct Addition {
  size_t offset, length;
  int others, before;
  size_t stride;
};

struct AllReduceBucket {
  size_t channel;
  size_t elements;
  std::vector<std::variant<Transfer, Addition>> steps;
};

// Reads a plan that native/gpu/all-reduce-numbers.ts has written. Throws Failure if it does not fit the number of ranks or the
// sizes of the receive buffers, one for each channel.
std::vector<AllReduceBucket> AllReducePlanOf(const double* numbers, size_t count, int world_size,
                                           const std::vector<size_t>& received);

}  // namespace hayate
