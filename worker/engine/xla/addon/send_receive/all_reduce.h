// GPU gradient all-reduce, as seen by the compute thread. Enqueues work without waiting for the GPU.
#pragma once

#include <array>
#include <deque>
#include <memory>
#include <string>
#include <utility>

#include "send_receive/thread.h"

namespace hayate::send_receive {

class GpuAllReduce {
 public:
  explicit GpuAllReduce(cuda::Stream compute) : driver_(cuda::Load()), compute_(compute), events_(0) {}
  // Aborts the communicators and frees the arena.
  ~GpuAllReduce();

  static UniqueIds GetUniqueId(const nccl::Library& nccl);
  // Blocks until all ranks have connected. `cubin` is the compiled kernels.cu.
  void Connect(const nccl::Library& nccl, const AllReduceMembership& membership, const std::string& cubin);
  // Throws Failure if Connect was not called.
  AllReduceThread& ranks() const;
  // Replaces the plan and the arena, and returns the address of the gradients. Without Connect, it only allocates.
  char* Prepare(std::span<const double> encoded_plan, const Arena::Sizes& sizes, bool is_one_host);
  size_t arena_bytes() const { return arena_ == nullptr ? 0 : arena_->bytes(); }
  // See AllReduceThread::Start.
  void Start(size_t bucket, Gradients gradients, const BucketTimes& times) {
    ranks().Start(bucket, gradients, compute_, times);
  }
  // See AllReduceThread::Join.
  void Join(size_t bucket);
  // Total milliseconds that the GPU stalled in Join during the last sampled step.
  double Waited();
  // See AllReduceThread::has_windows.
  bool HasWindows() const { return thread_ != nullptr && thread_->has_windows(); }

 private:
  const cuda::Driver& driver_;
  const cuda::Stream compute_;
  std::unique_ptr<ReductionKernels> kernels_;
  std::unique_ptr<Arena> arena_;
  std::unique_ptr<AllReduceThread> thread_;
  GpuEvents events_;
  // The first bucket that was joined under this plan. It marks the beginning of each step.
  std::optional<size_t> first_bucket_;
  size_t steps_ = 0;
  double waited_ = 0, measuring_ = 0;
  // Event pairs around each sampled wait.
  std::deque<std::pair<cuda::Event, cuda::Event>> waits_;
};

}  // namespace hayate::send_receive
