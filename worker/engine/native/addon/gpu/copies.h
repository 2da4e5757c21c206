// Host-device copies. They run on the compute stream, so they are ordered with the kernels.
#pragma once

#include <deque>
#include <set>
#include <vector>

#include "gpu/cuda_driver.h"
#include "device.h"
#include "gpu/streams.h"

namespace hayate {

class GpuTransfers {
 public:
  explicit GpuTransfers(cuda::Stream compute);
  ~GpuTransfers();
  GpuTransfers(const GpuTransfers&) = delete;

  // Copies to the GPU. `from` may be reused immediately. Blocks only if 128 MiB are already in flight.
  void Fill(const Region& to, const void* from);
  // Synchronous copy to the host.
  void Read(const Region& from, void* to);

  // See Device::Send.
  Ticket Send(const Region& from, void* to);
  bool Arrived(Ticket ticket);
  void Wait(Ticket ticket);

  // Page-locks host memory.
  void Pin(void* memory, size_t bytes);
  // No copy to `memory` may be in flight.
  void Unpin(void* memory);

 private:
  // A pinned staging buffer and the completion event of its last copy.
  struct Stage {
    char* memory;
    cuda::Event copied;
  };

  // Returns an idle staging buffer, waiting if necessary.
  const Stage& FreeStage();

  const cuda::Driver& driver_;
  const cuda::Stream compute_;
  std::vector<Stage> stages_;
  size_t next_stage_ = 0;
  GpuEvents events_;
  // Completion events of pending device-to-host copies, oldest first. The last belongs to ticket `sent_`.
  std::deque<cuda::Event> sending_;
  Ticket sent_ = 0;
  std::set<void*> pinned_;
};

}  // namespace hayate
