#include "gpu/copies.h"

#include <algorithm>
#include <cstring>

namespace hayate {
namespace {

using cuda::Check;

constexpr size_t kStageBytes = 8 << 20;
// Enough staging buffers for one batch, so that uploads do not block the host.
constexpr size_t kMaxStages = 16;

cuda::Pointer Of(const void* memory) { return reinterpret_cast<cuda::Pointer>(memory); }

}  // namespace

GpuTransfers::GpuTransfers(cuda::Stream compute)
    : driver_(cuda::Load()), compute_(compute), events_(cuda::kEventDisableTiming | cuda::kEventBlockingSync) {}

GpuTransfers::~GpuTransfers() {
  driver_.stream_synchronize(compute_);
  for (void* const memory : pinned_) driver_.host_unregister(memory);
  for (const Stage& stage : stages_) {
    driver_.host_free(stage.memory);
    driver_.event_destroy(stage.copied);
  }
}

void GpuTransfers::Fill(const Region& to, const void* from) {
  for (size_t done = 0; done < to.bytes;) {
    const size_t bytes = std::min(kStageBytes, to.bytes - done);
    const Stage& stage = FreeStage();
    std::memcpy(stage.memory, static_cast<const char*>(from) + done, bytes);
    Check(driver_.to_device(Of(to.start) + done, stage.memory, bytes, compute_), "copying to the GPU");
    Check(driver_.event_record(stage.copied, compute_), "copying to the GPU");
    done += bytes;
  }
}

const GpuTransfers::Stage& GpuTransfers::FreeStage() {
  const bool is_next_free = !stages_.empty() && driver_.event_query(stages_[next_stage_ % stages_.size()].copied) == 0;
  if (!is_next_free && stages_.size() < kMaxStages) {
    void* memory = nullptr;
    Check(driver_.host_allocate(&memory, kStageBytes, cuda::kHostPortable), "allocating page-locked memory");
    cuda::Event copied = nullptr;
    Check(driver_.event_create(&copied, cuda::kEventDisableTiming | cuda::kEventBlockingSync), "creating an event");
    const size_t at = stages_.empty() ? 0 : next_stage_ % stages_.size();
    stages_.insert(stages_.begin() + static_cast<std::ptrdiff_t>(at), {static_cast<char*>(memory), copied});
    next_stage_ = at;
  }
  const Stage& stage = stages_[next_stage_++ % stages_.size()];
  Check(driver_.event_synchronize(stage.copied), "waiting for a copy");
  return stage;
}

void GpuTransfers::Read(const Region& from, void* to) {
  Check(driver_.to_host(to, Of(from.start), from.bytes, compute_), "copying from the GPU");
  Check(driver_.stream_synchronize(compute_), "waiting for the GPU");
}

Ticket GpuTransfers::Send(const Region& from, void* to) {
  Check(driver_.to_host(to, Of(from.start), from.bytes, compute_), "copying from the GPU");
  sending_.push_back(events_.Record(compute_));
  return ++sent_;
}

bool GpuTransfers::Arrived(Ticket ticket) {
  if (ticket > sent_) ThrowInvalidArgument("there is no transfer " + std::to_string(ticket));
  while (!sending_.empty() && events_.IsComplete(sending_.front())) {
    events_.GiveBack(sending_.front());
    sending_.pop_front();
  }
  return ticket + sending_.size() <= sent_;
}

void GpuTransfers::Wait(Ticket ticket) {
  while (!Arrived(ticket)) Check(driver_.event_synchronize(sending_.front()), "waiting for the GPU");
}

void GpuTransfers::Pin(void* memory, size_t bytes) {
  if (bytes == 0 || !pinned_.insert(memory).second) return;
  Check(driver_.host_register(memory, bytes, cuda::kHostPortable), "locking memory for transfers");
}

void GpuTransfers::Unpin(void* memory) {
  if (pinned_.erase(memory) > 0) Check(driver_.host_unregister(memory), "unlocking memory");
}

}  // namespace hayate
