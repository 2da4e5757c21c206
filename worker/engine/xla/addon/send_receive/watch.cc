// The all-reduce watchdog: timeouts, cancellation and abort.
#include "send_receive/thread.h"

namespace hayate::send_receive {
namespace {

// Spin for 300 µs before sleeping: most NCCL calls finish by then, and sleeping adds 50 µs of latency.
constexpr std::chrono::microseconds kSpinDuration{300}, kSleepDuration{50};

}  // namespace

void AllReduceThread::Await(const Channel& channel, nccl::Result result) {
  const auto since = Clock::now();
  while (result == nccl::kInProgress) {
    ThrowIfCancelled();
    ThrowIfTimedOut(since, "the ranks did not connect to each other");
    if (Clock::now() - since < kSpinDuration)
      std::this_thread::yield();
    else
      std::this_thread::sleep_for(kSleepDuration);
    nccl_.state(channel.communicator, &result);
  }
  if (result != nccl::kSuccess) throw nccl::FailureOf(nccl_, result);
}

void AllReduceThread::AwaitStream(const Channel& channel) {
  const cuda::Event event = events_.Record(channel.stream.get());
  const auto since = Clock::now();
  while (!events_.IsComplete(event)) {
    ThrowIfCancelled();
    ThrowIfTimedOut(since, "the all-reduce did not complete");
    std::this_thread::sleep_for(kSleepDuration);
  }
  events_.Release(event);
}

void AllReduceThread::Watch() {
  ThrowIfCancelled();
  for (Channel& channel : channels_) {
    nccl::Result state = nccl::kSuccess;
    nccl_.state(channel.communicator, &state);
    if (state != nccl::kInProgress) Await(channel, state);
    if (channel.is_marked) channel.is_marked = !events_.IsComplete(channel.marker);
    if (channel.is_marked) ThrowIfTimedOut(channel.since, "the all-reduce did not complete");
    if (channel.is_marked || !channel.has_more) continue;
    cuda::Check(driver_.event_record(channel.marker, channel.stream.get()), "recording the watchdog event");
    channel.is_marked = true;
    channel.has_more = false;
    channel.since = Clock::now();
  }
}

void AllReduceThread::ThrowIfCancelled() {
  if (*membership_.cancelled != 0) throw Failure(Code::kCancelled, "the operation was cancelled");
  const std::lock_guard<std::mutex> lock(mutex_);
  if (is_closed_) throw Failure(Code::kCancelled, "the communicator was closed");
}

void AllReduceThread::ThrowIfTimedOut(Clock::time_point since, const char* what) const {
  if (Clock::now() - since > membership_.timeout) throw Failure(Code::kDeadlineExceeded, what);
}

// Aborts both channels concurrently. Each abort frees memory, which blocks until the other channel's kernels exit.
void AllReduceThread::Abort() {
  if (windows_ != nullptr) {
    for (const Channel& channel : channels_) {
      driver_.event_record(channel.marker, channel.stream.get());
      while (driver_.event_query(channel.marker) == cuda::kNotReady) {
        counters_->Write(kAbortFlag, 1);
        windows_->Release();
        std::this_thread::sleep_for(kSleepDuration);
      }
    }
  }
  std::vector<std::thread> aborting;
  for (Channel& channel : channels_) {
    if (channel.communicator == nullptr) continue;
    aborting.emplace_back([this, &channel] {
      driver_.set_context(cuda::PrimaryContext());
      nccl_.abort(channel.communicator);
      channel.communicator = nullptr;
    });
  }
  for (std::thread& thread : aborting) thread.join();
  windows_.reset();
  const std::lock_guard<std::mutex> lock(mutex_);
  counters_.reset();
}

}  // namespace hayate::send_receive
