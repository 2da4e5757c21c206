// The communication thread, and the only thread that calls NCCL. It enqueues each bucket's all-reduce and acts as a
// watchdog: if a rank is lost, it aborts all pending GPU waits. No other thread waits on peers.
#pragma once

#include <array>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "failure.h"
#include "gpu/all_reduce/plan.h"
#include "gpu/kernels/kernels.h"
#include "gpu/streams.h"
#include "gpu/all_reduce/nccl.h"
#include "gpu/all_reduce/windows.h"
#include "gpu/memory/memory.h"

namespace hayate {

// Channel 0 is for urgent buckets, channel 1 for the others. Each has a communicator and a stream.
inline constexpr size_t kAllReduceChannels = RankWindows::kChannels;
// Index of the shared abort flag. A rank sets it before aborting an in-flight all-reduce, because its GPU will then
// signal completion for unreduced gradients, which peers must discard.
inline constexpr size_t kAbortFlag = RankWindows::kSignals;
using UniqueIds = std::array<nccl::UniqueId, kAllReduceChannels>;

struct AllReduceMembership {
  UniqueIds unique_id;
  int rank, world_size;
  // Set to 1 by another JavaScript thread to cancel the all-reduce.
  const volatile int32_t* cancelled;
  std::chrono::milliseconds timeout;
};

// Events to record at the start and end of a bucket's all-reduce. Null if the bucket is not timed.
struct BucketTimes {
  cuda::Event began = nullptr, added = nullptr;
};

class AllReduceThread {
 public:
  // Blocks until all ranks have connected. If `memory` is not null, ranks on the same host may map it.
  AllReduceThread(const AllReduceMembership& membership, cuda::Context context, const GpuKernels& kernels,
                  GpuMemory* memory);
  // Aborts the communicators. Peers that still depend on this rank fail.
  ~AllReduceThread();
  AllReduceThread(const AllReduceThread&) = delete;

  // Replaces the plan. No bucket may be in flight. `received` holds each channel's receive buffer. If all ranks pass
  // `opens_windows`, they switch to peer-to-peer windows in the third step.
  void Prepare(std::vector<AllReduceBucket> plan, const std::array<float*, kAllReduceChannels>& received,
               bool opens_windows);
  // Whether peers have mapped this GPU's memory.
  bool has_windows() const { return has_windows_; }
  const std::vector<AllReduceBucket>& plan() const { return plan_; }
  int world_size() const { return membership_.world_size; }
  // All-reduces the bucket at `numbers` in place, after the work already enqueued on `compute`.
  void Start(size_t bucket, float* numbers, cuda::Stream compute, const BucketTimes& times);
  // Makes `compute` wait until the bucket's all-reduce completes or fails.
  void Join(size_t bucket, cuda::Stream compute);
  // Throws the first failure: ABORTED with NCCL's message, CANCELLED, DEADLINE_EXCEEDED or a CUDA error.
  void ThrowIfFailed();

 private:
  using Clock = std::chrono::steady_clock;
  struct Channel {
    explicit Channel(int behind) : stream(behind) {}
    GpuPriorityStream stream;
    nccl::Communicator communicator = nullptr;
    float* received = nullptr;
    // Watchdog event recorded after an in-flight bucket, and the time it was recorded.
    cuda::Event marker = nullptr;
    bool is_marked = false;
    Clock::time_point since;
    // Whether more buckets were enqueued after the marker.
    bool has_more = false;
  };
  struct Bucket {
    enum class State { kIdle, kStarted, kEnqueued } state = State::kIdle;
    float* numbers = nullptr;
    cuda::Event ready = nullptr, added = nullptr;
    BucketTimes times;
  };

  void Run();
  void Connect(Channel& channel, const nccl::UniqueId& id);
  // Waits for the next started bucket. Returns nullopt after the polling interval.
  std::optional<size_t> Next();
  void Enqueue(size_t bucket);
  // The two data paths: NCCL send/recv, and peer-to-peer windows.
  void SendBucket(const AllReduceBucket& bucket, Channel& channel, float* numbers);
  void AddInWindows(size_t channel, float* numbers, size_t elements);
  void OpenWindows();
  void CloseWindows();
  // Blocking min-reduction over all ranks through shared memory. Each call needs its own `slot`.
  uint64_t MinOverRanks(size_t slot, uint64_t own);
  void Send(Channel& channel, float* numbers, const Transfer& transfer);
  // Waits for all work enqueued on the channel.
  void AwaitStream(const Channel& channel);
  // Polls a nonblocking NCCL call to completion. Throws Failure if it fails.
  void Await(const Channel& channel, nccl::Result result);
  // Throws Failure on a lost rank, cancellation or timeout.
  void Watch();
  void ThrowIfCancelled();
  void ThrowIfTimedOut(Clock::time_point since, const char* what) const;
  // Unblocks all pending GPU waits.
  void Abort();

  const nccl::Library& nccl_;
  const cuda::Driver& driver_;
  const AllReduceMembership membership_;
  const cuda::Context context_;
  const GpuKernels& kernels_;
  GpuEvents events_;
  std::array<Channel, kAllReduceChannels> channels_;
  std::vector<AllReduceBucket> plan_;
  GpuMemory* const memory_;
  // Number of buckets enqueued under the current plan.
  size_t enqueued_ = 0;
  bool opens_windows_ = false;
  void* window_ = nullptr;  // NCCL's handle
  size_t window_bytes_ = 0;
  size_t openings_ = 0;
  std::unique_ptr<SharedCounters> counters_;
  std::unique_ptr<RankWindows> windows_;
  std::atomic<bool> has_windows_{false};

  std::mutex mutex_;  // guards the members below
  std::condition_variable changed_;
  std::vector<Bucket> buckets_;
  std::deque<size_t> started_;
  bool is_connected_ = false, is_closed_ = false;
  std::optional<Failure> failure_;

  std::thread thread_;  // declared last, so that it stops before the other members are destroyed
};

}  // namespace hayate
