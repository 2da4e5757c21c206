#include "gpu/all_reduce/thread.h"

#include <utility>

#include "eager/signals.h"

namespace hayate {
namespace {

using cuda::Check;
using std::chrono::milliseconds;

// Polling interval for detecting lost ranks.
constexpr milliseconds kWatchInterval{5};
// CTA limit for NCCL's kernels on each channel. Small limits leave the GPU to compute kernels and let all NCCL kernels
// be resident at once, even if ranks share the GPU. NCCL_MAX_CTAS overrides this.
constexpr std::array<int, kAllReduceChannels> kMaxBlocks{4, 16};
// The memory pool grows during the first two steps. After that, gradient addresses are stable.
constexpr size_t kStepsBeforeWindows = 2;

}  // namespace

AllReduceThread::AllReduceThread(const AllReduceMembership& membership, cuda::Context context,
                                 const GpuKernels& kernels, GpuMemory* memory)
    : nccl_(nccl::Load()),
      driver_(cuda::Load()),
      membership_(membership),
      context_(context),
      kernels_(kernels),
      events_(cuda::kEventDisableTiming),
      channels_{Channel(0), Channel(1)},
      memory_(memory) {
  for (Channel& channel : channels_) channel.marker = events_.Take();
  const ScopedSignalBlock held;
  thread_ = std::thread([this] { Run(); });
  std::unique_lock<std::mutex> lock(mutex_);
  changed_.wait(lock, [this] { return is_connected_ || failure_.has_value(); });
}

AllReduceThread::~AllReduceThread() {
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    is_closed_ = true;
  }
  changed_.notify_all();
  thread_.join();
}

void AllReduceThread::Prepare(std::vector<AllReduceBucket> plan, const std::array<float*, kAllReduceChannels>& received,
                              bool opens_windows) {
  const std::lock_guard<std::mutex> lock(mutex_);
  for (const Bucket& bucket : buckets_) {
    if (bucket.state != Bucket::State::kIdle) ThrowInvalidArgument("a bucket of the previous plan is still in flight");
  }
  plan_ = std::move(plan);
  while (buckets_.size() < plan_.size()) {
    Bucket& bucket = buckets_.emplace_back();
    bucket.ready = events_.Take();
    bucket.added = events_.Take();
  }
  for (size_t at = 0; at < kAllReduceChannels; at++) channels_[at].received = received[at];
  opens_windows_ = opens_windows;
  enqueued_ = 0;
}

void AllReduceThread::Start(size_t number, float* numbers, cuda::Stream compute, const BucketTimes& times) {
  const std::lock_guard<std::mutex> lock(mutex_);
  Bucket& bucket = buckets_.at(number);
  if (bucket.state != Bucket::State::kIdle)
    ThrowInvalidArgument("bucket " + std::to_string(number) + " is already in flight");
  Check(driver_.event_record(bucket.ready, compute), "starting an all-reduce");
  bucket.state = Bucket::State::kStarted;
  bucket.numbers = numbers;
  bucket.times = times;
  started_.push_back(number);
  changed_.notify_all();
}

void AllReduceThread::Join(size_t number, cuda::Stream compute) {
  std::unique_lock<std::mutex> lock(mutex_);
  Bucket& bucket = buckets_.at(number);
  if (bucket.state == Bucket::State::kIdle)
    ThrowInvalidArgument("bucket " + std::to_string(number) + " was not started");
  changed_.wait(lock, [&] { return bucket.state == Bucket::State::kEnqueued || failure_.has_value(); });
  if (bucket.state == Bucket::State::kEnqueued)
    Check(driver_.stream_wait(compute, bucket.added, 0), "waiting for an all-reduce");
  bucket.state = Bucket::State::kIdle;
}

void AllReduceThread::ThrowIfFailed() {
  const std::lock_guard<std::mutex> lock(mutex_);
  if (failure_.has_value()) throw Failure(*failure_);
  if (counters_ != nullptr && counters_->Read(kAbortFlag) != 0) throw Failure(TF_CANCELLED, "another rank aborted");
}

void AllReduceThread::Run() {
  try {
    Check(driver_.set_context(context_), "setting the CUDA context");
    for (size_t at = 0; at < kAllReduceChannels; at++) Connect(channels_[at], membership_.unique_id[at]);
    {
      const std::lock_guard<std::mutex> lock(mutex_);
      is_connected_ = true;
    }
    changed_.notify_all();
    while (true) {
      Watch();
      if (const std::optional<size_t> bucket = Next()) Enqueue(*bucket);
    }
  } catch (const Failure& failure) {
    const std::lock_guard<std::mutex> lock(mutex_);
    failure_.emplace(failure);
  }
  changed_.notify_all();
  Abort();
}

void AllReduceThread::Connect(Channel& channel, const nccl::UniqueId& id) {
  nccl::Config config;
  config.max_ctas = kMaxBlocks[&channel - channels_.data()];
  Await(channel, nccl_.connect(&channel.communicator, membership_.world_size, id, membership_.rank, &config));
}

std::optional<size_t> AllReduceThread::Next() {
  std::unique_lock<std::mutex> lock(mutex_);
  changed_.wait_for(lock, kWatchInterval, [this] { return !started_.empty() || is_closed_; });
  if (started_.empty()) return std::nullopt;
  const size_t bucket = started_.front();
  started_.pop_front();
  return bucket;
}

void AllReduceThread::Enqueue(size_t number) {
  if (enqueued_ == 0) CloseWindows();
  if (enqueued_++ == kStepsBeforeWindows * plan_.size()) OpenWindows();
  const AllReduceBucket& planned = plan_[number];
  Channel& channel = channels_[planned.channel];
  const cuda::Stream stream = channel.stream.get();
  const Bucket bucket = [&] {
    const std::lock_guard<std::mutex> lock(mutex_);
    return buckets_[number];
  }();
  Check(driver_.stream_wait(stream, bucket.ready, 0), "starting an all-reduce");
  const auto [began, added] = bucket.times;
  if (began != nullptr) Check(driver_.event_record(began, stream), "recording a timing event");
  if (windows_ == nullptr)
    SendBucket(planned, channel, bucket.numbers);
  else if (planned.elements > 0)
    AddInWindows(planned.channel, bucket.numbers, planned.elements);
  Check(driver_.event_record(bucket.added, stream), "finishing an all-reduce");
  if (added != nullptr) Check(driver_.event_record(added, stream), "recording a timing event");
  channel.has_more = true;
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    buckets_[number].state = Bucket::State::kEnqueued;
  }
  changed_.notify_all();
}

void AllReduceThread::SendBucket(const AllReduceBucket& bucket, Channel& channel, float* numbers) {
  for (const auto& step : bucket.steps) {
    if (const auto* const transfer = std::get_if<Transfer>(&step)) {
      Send(channel, numbers, *transfer);
    } else {
      const auto& [offset, length, others, before, stride] = std::get<Addition>(step);
      kernels_.AddGradients(numbers + offset, channel.received, length, stride, others, before, channel.stream.get());
    }
  }
}

void AllReduceThread::Send(Channel& channel, float* numbers, const Transfer& transfer) {
  const cuda::Stream stream = channel.stream.get();
  nccl::Result result = nccl_.group_start();
  for (const auto& [is_sent, peer, in_bucket, offset, length] : transfer) {
    float* const address = (in_bucket ? numbers : channel.received) + offset;
    const nccl::Result status =
        is_sent ? nccl_.send(address, length, nccl::kFloat32, peer, channel.communicator, stream)
                : nccl_.receive(address, length, nccl::kFloat32, peer, channel.communicator, stream);
    if (status != nccl::kSuccess && status != nccl::kInProgress) result = status;
  }
  const nccl::Result ended = nccl_.group_end();
  Await(channel, result == nccl::kSuccess ? ended : result);
}

}  // namespace hayate
