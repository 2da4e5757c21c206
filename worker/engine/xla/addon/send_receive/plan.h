// One rank's all-reduce schedule, as planned by worker/communication/device/plan.ts. Offsets and lengths are in
// elements.
#pragma once

#include <cstddef>
#include <span>
#include <variant>
#include <vector>

namespace hayate::send_receive {

struct AllReduceMessage {
  bool is_sent;  // true for a send, false for a receive
  int peer;
  bool in_bucket;  // false if the payload is in the receive buffer
  size_t offset, length;
};
// Sends and receives that run as one NCCL group.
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

// Decodes the output of encodePlan in nccl/encode-plan.ts. Throws Failure if it exceeds the world size or the
// per-channel receive buffer sizes in `received`.
std::vector<AllReduceBucket> AllReducePlanOf(std::span<const double> numbers, int world_size,
                                             std::span<const size_t> received);

}  // namespace hayate::send_receive
