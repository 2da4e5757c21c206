// Adds gradients over the GPUs of all ranks. The compute thread calls this. It enqueues the work and never waits.
#pragma once

#include <array>
#include <deque>
#include <memory>
#include <string>
#include <utility>

#include "gpu/clock.h"
#include "gpu/all_reduce/thread.h"

namespace hayate {

class GpuAllReduce {
 public:
  // `compute` is the stream of the computing thread, of `kernels` and of `clock`. `memory` may be null.
  GpuAllReduce(cuda::Context context, cuda::Stream compute, GpuKernels& kernels, GpuClock& clock, GpuMemory* memory);

  // As 'NCCL 2.32.3'. Throws Failure FAILED_PRECONDITION if NCCL is missing or too old, as GetUniqueId and Connect do.
  std::string LibraryName() const;

  static UniqueIds GetUniqueId();
  // Blocks until all ranks have connected.
  void Connect(const AllReduceMembership& membership);
  // Throws Failure if Connect was not called.
  AllReduceThread& ranks() const;
  // Copies parts of tensors with one kernel.
  void Pack(const std::vector<CopiedPart>& parts) { kernels_.CopyParts(parts); }
  // See AllReduceThread::Start.
  void Start(size_t bucket, float* numbers) { ranks().Start(bucket, numbers, compute_, {}); }
  // The same. Returns marks of the clock: when the exchange of the bucket began, and when it ended.
  std::array<size_t, 2> StartTimed(size_t bucket, float* numbers);
  // See AllReduceThread::Join.
  void Join(size_t bucket);
  // Milliseconds that the GPU waits in all calls of Join of a step, in the last one that was measured.
  double Waited();
  // See AllReduceThread::has_windows.
  bool HasWindows() const { return thread_ != nullptr && thread_->has_windows(); }
  void Close() { thread_.reset(); }

 private:
  const cuda::Driver& driver_;
  const cuda::Context context_;
  const cuda::Stream compute_;
  GpuKernels& kernels_;
  GpuMemory* const memory_;
  std::unique_ptr<AllReduceThread> thread_;
  GpuClock& clock_;
  GpuEvents events_;
  size_t steps_ = 0;
  double waited_ = 0, measuring_ = 0;
  // Events before and after each wait that is being measured.
  std::deque<std::pair<cuda::Event, cuda::Event>> waits_;
};

}  // namespace hayate
