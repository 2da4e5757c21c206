// Implements the StallTimer of engine/stall-timer.ts on a GPU.
#pragma once

#include <cstddef>
#include <deque>
#include <map>
#include <utility>

#include "cuda/driver.h"
#include "cuda/streams.h"
#include "failure.h"

namespace hayate {

// Measures how long the compute stream is idle during a wait, with one CUDA event before the wait and one after it. The
// first event completes when the stream has run out of work, and the second event when the stream can continue. No
// method waits for the GPU.
class GpuStalls {
 public:
  explicit GpuStalls(cuda::Stream compute) : driver_(cuda::Load()), compute_(compute), events_(0) {}

  void Begin() {
    if (began_ != nullptr) events_.Release(began_);
    began_ = events_.Record(compute_);
  }

  void End(size_t cause) {
    if (began_ == nullptr) ThrowInvalidArgument("no stall has begun");
    pending_.push_back({cause, std::exchange(began_, nullptr), events_.Record(compute_)});
    // Nothing reads the totals during a validation, so the events must also be recycled here.
    if (pending_.size() > kMaxPending) AddCompleted();
  }

  double TotalMs(size_t cause) {
    AddCompleted();
    return total_ms_[cause];
  }

 private:
  struct Stall {
    size_t cause;
    cuda::Event began;
    cuda::Event ended;
  };

  static constexpr size_t kMaxPending = 4096;

  void AddCompleted() {
    while (!pending_.empty() && events_.IsComplete(pending_.front().ended)) {
      const Stall stall = pending_.front();
      float elapsed_ms = 0;
      cuda::Check(driver_.event_elapsed(&elapsed_ms, stall.began, stall.ended), "reading the elapsed time");
      total_ms_[stall.cause] += elapsed_ms;
      events_.Release(stall.began);
      events_.Release(stall.ended);
      pending_.pop_front();
    }
  }

  const cuda::Driver& driver_;
  const cuda::Stream compute_;
  GpuEvents events_;
  cuda::Event began_ = nullptr;
  std::deque<Stall> pending_;
  std::map<size_t, double> total_ms_;
};

}  // namespace hayate
