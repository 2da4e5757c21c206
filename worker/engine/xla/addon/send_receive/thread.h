// The communication thread, the only user of the communicators. It enqueues each bucket's all-reduce and acts as a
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
#include "send_receive/plan.h"
#include "send_receive/kernels.h"
#include "cuda/streams.h"
#include "collectives/nccl.h"
#include "send_receive/windows.h"
#include "send_receive/arena.h"

namespace hayate::send_receive {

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
  // Blocks until all ranks have connected.
  AllReduceThread(const nccl::Library& nccl, const AllReduceMembership& membership, const ReductionKernels& kernels);
  // Aborts the communicators. Peers that still depend on this rank fail.
  ~AllReduceThread();
  AllReduceThread(const AllReduceThread&) = delete;

  // Replaces the plan, and blocks until the previous arena is unused. No bucket may be in flight. If all ranks pass
  // `opens_windows`, they wait for each other and try to map each other's arenas. An empty plan needs no arena.
  void Prepare(std::vector<AllReduceBucket> plan, const Arena* arena, bool opens_windows);
  // Whether peers have mapped this GPU's memory.
  bool has_windows() const { return has_windows_; }
  const std::vector<AllReduceBucket>& plan() const { return plan_; }
  const nccl::Library& nccl() const { return nccl_; }
  int world_size() const { return membership_.world_size; }
  // All-reduces a bucket of the arena in place, after the work already enqueued on `compute`.
  void Start(size_t bucket, Gradients gradients, cuda::Stream compute, const BucketTimes& times);
  // Makes `compute` wait until the bucket's all-reduce completes or fails.
  void Join(size_t bucket, cuda::Stream compute);
  // All-reduces float32 values from the host, independently of the compute stream.
  void StartFromHost(size_t bucket, std::span<const char> values);
  // Blocks until the sums have arrived.
  void AwaitOnHost(size_t bucket, std::span<char> sums);
  // Throws the first failure: ABORTED with NCCL's message, CANCELLED, DEADLINE_EXCEEDED or a CUDA error.
  void ThrowIfFailed();

 private:
  using Clock = std::chrono::steady_clock;
  struct Channel {
    explicit Channel(int behind) : stream(behind) {}
    GpuPriorityStream stream;
    nccl::Communicator communicator = nullptr;
    // Watchdog event recorded after an in-flight bucket, and the time it was recorded.
    cuda::Event marker = nullptr;
    bool is_marked = false;
    Clock::time_point since;
    // Whether more buckets were enqueued after the marker.
    bool has_more = false;
  };
  struct Bucket {
    enum class State { kIdle, kStarted, kEnqueued } state = State::kIdle;
    Gradients gradients;
    bool is_on_host = false;
    cuda::Event ready = nullptr, added = nullptr;
    BucketTimes times;
  };

  // These three require the mutex.
  Bucket& IdleBucket(size_t bucket);
  void Submit(size_t bucket);
  // Returns the bucket's completion event once it has been recorded, or null after a failure.
  cuda::Event AwaitEnqueued(size_t bucket, std::unique_lock<std::mutex>& lock);

  void Run();
  void InstallPendingPlan();
  void Connect(Channel& channel, const nccl::UniqueId& id);
  // Waits for the next started bucket. Returns nullopt after the polling interval.
  std::optional<size_t> Next();
  void Enqueue(size_t bucket);
  void SendBucket(const AllReduceBucket& bucket, Gradients gradients);
  void OpenWindows();
  void CloseWindows();
  // Blocking min-reduction over all ranks through shared memory. Each call needs its own `slot`.
  uint64_t MinOverRanks(size_t slot, uint64_t own);
  void Send(size_t channel, Gradients gradients, const Transfer& transfer);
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
  const ReductionKernels& kernels_;
  GpuEvents events_;
  std::array<Channel, kAllReduceChannels> channels_;
  std::vector<AllReduceBucket> plan_;
  const Arena* arena_ = nullptr;
  bool opens_windows_ = false;
  void* window_ = nullptr;  // NCCL's handle
  size_t openings_ = 0;
  std::unique_ptr<SharedCounters> counters_;
  std::unique_ptr<RankWindows> windows_;
  std::atomic<bool> has_windows_{false};

  std::mutex mutex_;  // guards the members below
  std::condition_variable changed_;
  std::vector<Bucket> buckets_;
  std::deque<size_t> started_;
  bool is_connected_ = false, is_closed_ = false, is_plan_pending_ = false;
  std::optional<Failure> failure_;

  std::thread thread_;  // declared last, so that it stops before the other members are destroyed
};

}  // namespace hayate::send_receive
