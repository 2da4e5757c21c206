// Measures time on a stream.
#pragma once

#include <cstddef>
#include <vector>

#include "cuda/driver.h"
#include "failure.h"

namespace hayate {

class GpuClock {
 public:
  explicit GpuClock(cuda::Stream stream) : driver_(cuda::Load()), stream_(stream) {}
  ~GpuClock() { Clear(); }
  GpuClock(const GpuClock&) = delete;
  GpuClock& operator=(const GpuClock&) = delete;

  // Records a timing event and returns its mark id.
  size_t Mark() {
    cuda::Event event = nullptr;
    cuda::Check(driver_.event_create(&event, 0), "recording a timing event");
    cuda::Check(driver_.event_record(event, stream_), "recording a timing event");
    marks_.push_back(event);
    return marks_.size() - 1;
  }
  // Allocates a mark whose `event` the caller records on another stream.
  size_t Reserve(cuda::Event* event) {
    cuda::Check(driver_.event_create(event, 0), "recording a timing event");
    marks_.push_back(*event);
    return marks_.size() - 1;
  }
  // Milliseconds between two marks. Blocks until both have completed.
  double Between(size_t from, size_t to) const {
    if (from >= marks_.size() || to >= marks_.size()) ThrowInvalidArgument("unknown timing mark");
    float milliseconds = 0;
    for (const size_t at : {from, to}) cuda::Check(driver_.event_synchronize(marks_[at]), "waiting for the GPU");
    cuda::Check(driver_.event_elapsed(&milliseconds, marks_[from], marks_[to]), "reading the elapsed time");
    return milliseconds;
  }
  void Clear() {
    for (const cuda::Event event : marks_) driver_.event_destroy(event);
    marks_.clear();
  }

 private:
  const cuda::Driver& driver_;
  const cuda::Stream stream_;
  std::vector<cuda::Event> marks_;
};

}  // namespace hayate
