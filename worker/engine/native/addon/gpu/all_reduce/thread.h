// The only thread that calls NCCL. It enqueues the work for each bucket, and meanwhile watches the other ranks. If one is lost,
// it soon ends everything that the GPU waits for. No other thread of the process waits for ranks.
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
// Where in the shared numbers a rank writes 1 before it gives up an exchange that is under way. Its GPU then signals that gradients
// are added which are not, so the other ranks must not use their sums.
inline constexpr size_t kEnded = RankWindows::kSignals;
using UniqueIds = std::array<nccl::UniqueId, kAllReduceChannels>;

struct AllReduceMembership {
  UniqueIds unique_id;
  int rank, world_size;
  // Another thread of JavaScript sets it to 1 to end the exchange.
  const volatile int32_t* cancelled;
  std::chrono::milliseconds timeout;
};

// Events to record when the exchange of a bucket begins and ends. Null if nobody asks for these times.
struct BucketTimes {
  cuda::Event began = nullptr, added = nullptr;
};

class AllReduceThread {
 public:
  // Blocks until all ranks have connected. `context` is that of the GPU. Ranks of the same host may use `memory`, if it is not null.
  AllReduceThread(const AllReduceMembership& membership, cuda::Context context, const GpuKernels& kernels, GpuMemory* memory);
  // Ends the exchange. It fails on ranks that still need something from this one.
  ~AllReduceThread();
  AllReduceThread(const AllReduceThread&) = delete;

  // Replaces the plan. No bucket may be on its way. `received` has the receive buffer of each channel. If all ranks
  // ask for it, they open windows for each other in the third step.
  void Prepare(std::vector<AllReduceBucket> plan, const std::array<float*, kAllReduceChannels>& received, bool opens_windows);
  // Whether other ranks may use the memory of this GPU.
  bool has_windows() const { return has_windows_; }
  const std::vector<AllReduceBucket>& plan() const { return plan_; }
  int world_size() const { return membership_.world_size; }
  // Adds the bucket at `numbers` over all ranks, in place. Begins when the work that was enqueued on `compute` before is done.
  void Start(size_t bucket, float* numbers, cuda::Stream compute, const BucketTimes& times);
  // Makes `compute` wait until the bucket is added, or the exchange has failed.
  void Join(size_t bucket, cuda::Stream compute);
  // Throws Failure if the exchange has failed: ABORTED with the messages of NCCL, CANCELLED, DEADLINE_EXCEEDED, or an error of
  // the GPU.
  void ThrowIfFailed();

 private:
  using Clock = std::chrono::steady_clock;
  struct Channel {
    explicit Channel(int behind) : stream(behind) {}
    GpuPriorityStream stream;
    nccl::Communicator communicator = nullptr;
    float* received = nullptr;
    // An event after a bucket that is on its way, and when it was recorded.
    cuda::Event marker = nullptr;
    bool is_marked = false;
    Clock::time_point since;
    // Whether more was enqueued after the marker.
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
  // Waits for the next bucket to enqueue. None if none has come for a while.
  std::optional<size_t> Next();
  void Enqueue(size_t bucket);
  // In messages, or in the windows.
  void SendBucket(const AllReduceBucket& bucket, Channel& channel, float* numbers);
  void AddInWindows(size_t channel, float* numbers, size_t elements);
  void OpenWindows();
  void CloseWindows();
  // Asks all ranks a question, and waits for their answers.
  uint64_t MinOverRanks(size_t question, uint64_t own);
  void Send(Channel& channel, float* numbers, const Transfer& transfer);
  // Waits for all that was enqueued on the channel.
  void AwaitStream(const Channel& channel);
  // Waits until the communicator has finished a call. Throws Failure if the call has failed.
  void Await(const Channel& channel, nccl::Result result);
  // Throws Failure if a rank is lost, if the exchange was cancelled, or if a bucket takes too long.
  void Watch();
  // Throws Failure if the exchange was cancelled.
  void ThrowIfCancelled();
  void ExpectInTime(Clock::time_point since, const char* what) const;
  // Ends everything that the GPU waits for.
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
  // Buckets of the plan that were enqueued so far.
  size_t enqueued_ = 0;
  bool opens_windows_ = false;
  void* window_ = nullptr;  // NCCL's handle
  size_t window_bytes_ = 0;
  size_t openings_ = 0;
  std::unique_ptr<SharedNumbers> numbers_;
  std::unique_ptr<RankWindows> windows_;
  std::atomic<bool> has_windows_{false};

  std::mutex mutex_;  // guards the members below
  std::condition_variable changed_;
  std::vector<Bucket> buckets_;
  std::deque<size_t> started_;
  bool is_connected_ = false, is_closed_ = false;
  std::optional<Failure> failure_;

  std::thread thread_;  // last, so that it ends before the other members are destroyed
};

}  // namespace hayate
