// GPU gradient all-reduce, as seen by the compute thread. Enqueues work without waiting for the GPU.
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
  // `compute` is the compute stream, shared by `kernels` and `clock`. `memory` may be null.
  GpuAllReduce(cuda::Context context, cuda::Stream compute, GpuKernels& kernels, GpuClock& clock, GpuMemory* memory);

  // For example 'NCCL 2.32.3'. Like GetUniqueId and Connect, throws FAILED_PRECONDITION if NCCL is missing or too old.
  std::string LibraryName() const;

  static UniqueIds GetUniqueId();
  // Blocks until all ranks have connected.
  void Connect(const AllReduceMembership& membership);
  // Throws Failure if Connect was not called.
  AllReduceThread& ranks() const;
  // Copies tensor slices with a single kernel launch.
  void Pack(const std::vector<CopiedPart>& parts) { kernels_.CopyParts(parts); }
  // See AllReduceThread::Start.
  void Start(size_t bucket, float* numbers) { ranks().Start(bucket, numbers, compute_, {}); }
  // Like Start, but returns the timing marks for the start and end of the bucket's all-reduce.
  std::array<size_t, 2> StartTimed(size_t bucket, float* numbers);
  // See AllReduceThread::Join.
  void Join(size_t bucket);
  // Total milliseconds that the GPU stalled in Join during the last sampled step.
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
  // Event pairs around each sampled wait.
  std::deque<std::pair<cuda::Event, cuda::Event>> waits_;
};

}  // namespace hayate
