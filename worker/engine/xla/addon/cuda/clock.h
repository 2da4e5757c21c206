#pragma once

#include <cstddef>
#include <memory>
#include <vector>

#include "cuda/driver.h"
#include "failure.h"

namespace hayate {

// A CUDA timing event. Ownership is shared, so that the event stays alive until another thread has recorded it.
using TimingEvent = std::shared_ptr<void>;

class GpuClock {
 public:
  explicit GpuClock(cuda::Stream stream) : driver_(cuda::Load()), stream_(stream) {}

  size_t Mark() {
    cuda::Event event = nullptr;
    cuda::Check(driver_.event_create(&event, 0), "recording a timing event");
    marks_.emplace_back(event, driver_.event_destroy);
    cuda::Check(driver_.event_record(event, stream_), "recording a timing event");
    return marks_.size() - 1;
  }
  // Like Mark, but also returns the mark's CUDA event in `event`. The caller then records the event again on another
  // stream. The first recording ensures that the mark can be read even if the caller fails.
  size_t Share(TimingEvent* event) {
    const size_t mark = Mark();
    *event = marks_[mark];
    return mark;
  }
  // Milliseconds between two marks. Blocks until both have completed.
  double Between(size_t from, size_t to) const {
    if (from >= marks_.size() || to >= marks_.size()) ThrowInvalidArgument("unknown timing mark");
    float milliseconds = 0;
    for (const size_t at : {from, to}) cuda::Check(driver_.event_synchronize(marks_[at].get()), "waiting for the GPU");
    cuda::Check(driver_.event_elapsed(&milliseconds, marks_[from].get(), marks_[to].get()), "reading the elapsed time");
    return milliseconds;
  }
  void Clear() { marks_.clear(); }

 private:
  const cuda::Driver& driver_;
  const cuda::Stream stream_;
  std::vector<TimingEvent> marks_;
};

}  // namespace hayate
