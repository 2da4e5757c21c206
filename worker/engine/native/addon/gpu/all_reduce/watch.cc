// Ends an exchange, because it is closed or because a rank is lost.
#include "gpu/all_reduce/thread.h"

namespace hayate {
namespace {

// Most calls of NCCL are done within the first time, in which the thread does not sleep, since it would wake up 50 µs late.
constexpr std::chrono::microseconds kAwake{300}, kNap{50};

}  // namespace

void AllReduceThread::Await(const Channel& channel, nccl::Result result) {
  const auto since = Clock::now();
  while (result == nccl::kInProgress) {
    ThrowIfCancelled();
    ExpectInTime(since, "the ranks did not connect to each other");
    if (Clock::now() - since < kAwake) std::this_thread::yield();
    else std::this_thread::sleep_for(kNap);
    nccl_.state(channel.communicator, &result);
  }
  if (result != nccl::kSuccess) throw nccl::FailureOf(nccl_, result);
}

void AllReduceThread::AwaitStream(const Channel& channel) {
  const cuda::Event event = events_.Record(channel.stream.get());
  const auto since = Clock::now();
  while (!events_.HasHappened(event)) {
    ThrowIfCancelled();
    ExpectInTime(since, "gradients were not summed");
    std::this_thread::sleep_for(kNap);
  }
  events_.GiveBack(event);
}

void AllReduceThread::Watch() {
  ThrowIfCancelled();
  for (Channel& channel : channels_) {
    nccl::Result state = nccl::kSuccess;
    nccl_.state(channel.communicator, &state);
    if (state != nccl::kInProgress) Await(channel, state);
    if (channel.is_marked) channel.is_marked = !events_.HasHappened(channel.marker);
    if (channel.is_marked) ExpectInTime(channel.since, "gradients were not summed");
    if (channel.is_marked || !channel.has_more) continue;
    cuda::Check(driver_.event_record(channel.marker, channel.stream.get()), "watching an exchange");
    channel.is_marked = true;
    channel.has_more = false;
    channel.since = Clock::now();
  }
}

void AllReduceThread::ThrowIfCancelled() {
  if (*membership_.cancelled != 0) throw Failure(TF_CANCELLED, "the exchange was cancelled");
  const std::lock_guard<std::mutex> alone(mutex_);
  if (is_closed_) throw Failure(TF_CANCELLED, "the exchange was closed");
}

void AllReduceThread::ExpectInTime(Clock::time_point since, const char* what) const {
  if (Clock::now() - since > membership_.timeout) throw Failure(TF_DEADLINE_EXCEEDED, what);
}

// Aborts both channels at the same time. Each releases memory, and for that the driver waits until the kernels of the other one have
// ended too.
void AllReduceThread::Abort() {
  if (windows_ != nullptr) {
    for (const Channel& channel : channels_) {
      driver_.event_record(channel.marker, channel.stream.get());
      while (driver_.event_query(channel.marker) == cuda::kNotReady) {
        numbers_->Write(kEnded, 1);
        windows_->Release();
        std::this_thread::sleep_for(kNap);
      }
    }
  }
  std::vector<std::thread> aborting;
  for (Channel& channel : channels_) {
    if (channel.communicator == nullptr) continue;
    aborting.emplace_back([this, &channel] {
      driver_.set_context(context_);
      nccl_.abort(channel.communicator);
      channel.communicator = nullptr;
    });
  }
  for (std::thread& thread : aborting) thread.join();
  windows_.reset();
  const std::lock_guard<std::mutex> alone(mutex_);
  numbers_.reset();
}

}  // namespace hayate
