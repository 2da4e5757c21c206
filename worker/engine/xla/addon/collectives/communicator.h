// Wraps NCCL's communicators and their streams. A background thread enqueues the collectives in launch order, and
// aborts all GPU waits if a rank is lost. If that thread is blocked in the driver, a watchdog thread aborts the waits.
#pragma once

#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <map>
#include <mutex>
#include <optional>
#include <thread>

#include "collectives/nccl.h"
#include "cuda/clock.h"
#include "cuda/streams.h"
#include "failure.h"

namespace hayate {

// See communication/collective-state.ts.
enum class CollectiveState : int32_t { kUnknown, kOutside, kWaiting };

struct Membership {
  nccl::UniqueId unique_id;
  int rank, world_size;
  // The number of ranks in each pod. A pod's ranks are numbered consecutively. If this field is positive, each
  // reduce-scatter, all-gather or all-to-all runs either within a pod or between pods. If it is 0, they span all ranks.
  int ranks_per_pod;
  // Set to 1 by another JavaScript thread to cancel all collectives.
  const volatile int32_t* cancelled;
  std::chrono::milliseconds timeout;
  // A longer timeout that follows the job's passes. Another JavaScript thread sets it after each pass.
  int32_t* min_timeout_ms;
  // A longer timeout for the time in which XLA loads a kernel. It is 0 once a pass has been measured.
  const volatile int32_t* min_blocked_ms;
  // A CollectiveState, which another JavaScript thread reads after a timeout.
  int32_t* collective_state;
};

// All collectives run in place, and reductions are sums. The i-th rank of a group owns shard i. Broadcasts come from
// rank 0. An all-to-all sends the first half of its buffer and receives into the second. See communication/types.ts.
enum class Collective { kAllReduce, kReduceScatter, kAllGather, kAllToAll, kBroadcast };

struct Launch {
  size_t bucket;
  Collective collective;
  char* address;
  size_t elements;
  nccl::DataType type;
  // If not null, page-locked memory that is copied to `address` before the collective, and back afterwards.
  char* host = nullptr;
  // If not null, timing events to record around the collective.
  TimingEvent started = nullptr, ended = nullptr;
  bool is_within_pod = false;
};

class Communicator {
 public:
  // Blocks until all ranks have connected or connecting has failed. Call ThrowIfFailed to check for a failure.
  Communicator(const nccl::Library& nccl, const Membership& membership);
  // Aborts the communicator. Peers that still depend on this rank fail.
  ~Communicator();
  Communicator(const Communicator&) = delete;

  int rank() const { return membership_.rank; }
  // Launches a collective. It runs after all earlier collectives on its stream, and after the work queued on `compute`.
  void Start(const Launch& launch, std::optional<cuda::Stream> compute);
  // Blocks until all collectives of `bucket` are enqueued. Returns the CUDA event recorded after the last collective,
  // or null after a failure.
  cuda::Event Finish(size_t bucket);
  // Whether Start was called for any bucket without a matching Finish.
  bool IsBusy();
  // Throws the first failure: ABORTED with NCCL's message, CANCELLED, DEADLINE_EXCEEDED or a CUDA error.
  void ThrowIfFailed();

 private:
  using Clock = std::chrono::steady_clock;
  struct Bucket {
    bool is_started = false;
    size_t queued = 0;
    cuda::Event done = nullptr;
  };
  struct Queued {
    Launch launch;
    cuda::Event ready, done;
  };

  struct Pending {
    // Completes when this rank has computed the collective's input. Null once that is known.
    cuda::Event computed;
    cuda::Event done;
  };

  struct Channel {
    GpuPriorityStream stream;
    // The collectives that may still be running, oldest first.
    std::deque<Pending> pending;
  };

  void Run();
  // Waits for the next launch. Returns nullopt if no launch arrives within the polling interval.
  std::optional<Queued> Next();
  void Enqueue(const Queued& queued);
  void Call(const Launch& launch, cuda::Stream stream);
  nccl::Result AllToAll(const Launch& launch, nccl::Communicator group, int rank, int ranks, cuda::Stream stream);
  // Creates a child communicator of the ranks that pass the same color, like ncclCommSplit.
  void Split(int color, nccl::Communicator* child);
  // Records the first failure, and aborts the communicators.
  void Fail(const Failure& failure);
  void Abort();
  // The watchdog thread. It aborts the collectives if the thread that enqueues them is blocked in the driver.
  void WatchThread();
  nccl::Result StateOf(nccl::Communicator communicator);
  // Polls a nonblocking NCCL call to completion. Throws Failure if it fails.
  void Await(nccl::Communicator communicator, nccl::Result result);
  // Throws Failure on a lost rank, cancellation or timeout.
  void Watch();
  // Throws if no collective has completed within the timeout. The timeout is per collective, not for the whole queue,
  // and begins when this rank has computed its part. If a rank's computation hangs, its peers time out.
  void WatchProgress();
  // Removes the completed collectives. Returns whether the oldest one that is left waits for other ranks.
  bool WaitsForPeers(Channel& channel);
  // Keeps the state from before a failure, because aborted collectives complete.
  void Publish(CollectiveState state);
  // Lets the peers take three times as long as this rank has taken for a computation.
  void AllowFor(Clock::duration computation);
  std::chrono::milliseconds Timeout() const;
  void ThrowIfCancelled();
  void ThrowIfTimedOut(Clock::time_point since, const char* what) const;

  const nccl::Library& nccl_;
  const cuda::Driver& driver_;
  const Membership membership_;

  std::mutex mutex_;  // guards the members up to the next blank line
  std::condition_variable changed_;
  GpuEvents events_;
  std::map<size_t, Bucket> buckets_;
  std::deque<Queued> queue_;
  bool is_connected_ = false, is_closed_ = false;
  std::optional<Failure> failure_;
  // The last time that the background thread checked for cancellation.
  Clock::time_point checked_;

  // Collectives within a pod run on `local_`, so that they overlap with collectives between pods on `main_`.
  Channel main_, local_;
  GpuEvents progress_events_;
  // The last time that a collective completed, or that no collective was pending.
  Clock::time_point progressed_;
  // The last time that no collective waited for other ranks.
  Clock::time_point unblocked_;
  nccl::Communicator communicator_ = nullptr;
  // Null unless `membership_.ranks_per_pod` is positive.
  nccl::Communicator within_pod_ = nullptr, between_pods_ = nullptr;

  std::thread thread_, watchdog_;
};

}  // namespace hayate
