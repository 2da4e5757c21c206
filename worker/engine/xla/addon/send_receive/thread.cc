#include "send_receive/thread.h"

#include <algorithm>
#include <cstring>
#include <utility>

namespace hayate::send_receive {
namespace {

using cuda::Check;
using std::chrono::milliseconds;

// Polling interval for detecting lost ranks.
constexpr milliseconds kWatchInterval{5};
// CTA limit for NCCL's kernels on each channel. Small limits leave the GPU to compute kernels and let all NCCL kernels
// be resident at once, even if ranks share the GPU. NCCL_MAX_CTAS overrides this.
constexpr std::array<int, kAllReduceChannels> kMaxBlocks{4, 16};

}  // namespace

AllReduceThread::AllReduceThread(const nccl::Library& nccl, const AllReduceMembership& membership,
                                 const ReductionKernels& kernels)
    : nccl_(nccl),
      driver_(cuda::Load()),
      membership_(membership),
      kernels_(kernels),
      events_(cuda::kEventDisableTiming),
      channels_{Channel(0), Channel(1)} {
  for (Channel& channel : channels_) channel.marker = events_.Take();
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

void AllReduceThread::Prepare(std::vector<AllReduceBucket> plan, const Arena* arena, bool opens_windows) {
  std::unique_lock<std::mutex> lock(mutex_);
  if (failure_.has_value()) throw Failure(*failure_);
  for (const Bucket& bucket : buckets_) {
    if (bucket.state != Bucket::State::kIdle) ThrowInvalidArgument("a bucket of the previous plan is still in flight");
  }
  plan_ = std::move(plan);
  while (buckets_.size() < plan_.size()) {
    Bucket& bucket = buckets_.emplace_back();
    bucket.ready = events_.Take();
    bucket.added = events_.Take();
  }
  arena_ = arena;
  opens_windows_ = opens_windows;
  is_plan_pending_ = true;
  changed_.notify_all();
  changed_.wait(lock, [this] { return !is_plan_pending_ || failure_.has_value(); });
  if (failure_.has_value()) throw Failure(*failure_);
}

void AllReduceThread::InstallPendingPlan() {
  std::unique_lock<std::mutex> lock(mutex_);
  if (!is_plan_pending_) return;
  lock.unlock();
  for (const Channel& channel : channels_) AwaitStream(channel);
  CloseWindows();
  OpenWindows();
  lock.lock();
  is_plan_pending_ = false;
  changed_.notify_all();
}

AllReduceThread::Bucket& AllReduceThread::IdleBucket(size_t number) {
  if (number >= plan_.size()) ThrowInvalidArgument("there is no bucket " + std::to_string(number));
  if (buckets_[number].state != Bucket::State::kIdle)
    ThrowInvalidArgument("bucket " + std::to_string(number) + " is already in flight");
  return buckets_[number];
}

void AllReduceThread::Submit(size_t number) {
  buckets_[number].state = Bucket::State::kStarted;
  started_.push_back(number);
  changed_.notify_all();
}

cuda::Event AllReduceThread::AwaitEnqueued(size_t number, std::unique_lock<std::mutex>& lock) {
  if (number >= plan_.size() || buckets_[number].state == Bucket::State::kIdle)
    ThrowInvalidArgument("bucket " + std::to_string(number) + " was not started");
  Bucket& bucket = buckets_[number];
  changed_.wait(lock, [&] { return bucket.state == Bucket::State::kEnqueued || failure_.has_value(); });
  return std::exchange(bucket.state, Bucket::State::kIdle) == Bucket::State::kEnqueued ? bucket.added : nullptr;
}

void AllReduceThread::Start(size_t number, Gradients gradients, cuda::Stream compute, const BucketTimes& times) {
  std::unique_lock<std::mutex> lock(mutex_);
  Bucket& bucket = IdleBucket(number);
  const char* const end = gradients.address + plan_[number].elements * ElementBytes(gradients.type);
  if (gradients.address < arena_->start() || end > arena_->start() + arena_->gradient_bytes)
    ThrowInvalidArgument("bucket " + std::to_string(number) + " is outside the arena");
  bucket.gradients = gradients;
  bucket.is_on_host = false;
  bucket.times = times;
  // A full launch queue blocks driver calls, and the watchdog needs the mutex to abort.
  lock.unlock();
  Check(driver_.event_record(bucket.ready, compute), "starting an all-reduce");
  lock.lock();
  Submit(number);
}

void AllReduceThread::Join(size_t number, cuda::Stream compute) {
  std::unique_lock<std::mutex> lock(mutex_);
  const cuda::Event added = AwaitEnqueued(number, lock);
  lock.unlock();
  if (added != nullptr) Check(driver_.stream_wait(compute, added, 0), "waiting for an all-reduce");
}

void AllReduceThread::StartFromHost(size_t number, std::span<const char> values) {
  const std::lock_guard<std::mutex> lock(mutex_);
  Bucket& bucket = IdleBucket(number);
  if (values.size() > plan_[number].elements * sizeof(float) ||
      plan_[number].elements * sizeof(float) > kHostBucketBytes)
    ThrowInvalidArgument("host bucket " + std::to_string(number) + " is too large");
  std::memset(arena_->pinned(number), 0, kHostBucketBytes);
  std::copy(values.begin(), values.end(), arena_->pinned(number));
  bucket.gradients = {arena_->staging(plan_[number].channel), GradientType::kFloat32};
  bucket.is_on_host = true;
  bucket.times = {};
  Submit(number);
}

void AllReduceThread::AwaitOnHost(size_t number, std::span<char> sums) {
  std::unique_lock<std::mutex> lock(mutex_);
  const cuda::Event added = AwaitEnqueued(number, lock);
  lock.unlock();
  if (added != nullptr) Check(driver_.event_synchronize(added), "waiting for an all-reduce");
  ThrowIfFailed();
  std::copy_n(arena_->pinned(number), std::min(sums.size(), kHostBucketBytes), sums.begin());
}

void AllReduceThread::ThrowIfFailed() {
  const std::lock_guard<std::mutex> lock(mutex_);
  if (failure_.has_value()) throw Failure(*failure_);
  if (counters_ != nullptr && counters_->Read(kAbortFlag) != 0) throw Failure(Code::kCancelled, "another rank aborted");
}

void AllReduceThread::Run() {
  try {
    cuda::UsePrimaryContext();
    for (size_t at = 0; at < kAllReduceChannels; at++) Connect(channels_[at], membership_.unique_id[at]);
    {
      const std::lock_guard<std::mutex> lock(mutex_);
      is_connected_ = true;
    }
    changed_.notify_all();
    while (true) {
      Watch();
      InstallPendingPlan();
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
  changed_.wait_for(lock, kWatchInterval, [this] { return !started_.empty() || is_plan_pending_ || is_closed_; });
  if (started_.empty()) return std::nullopt;
  const size_t bucket = started_.front();
  started_.pop_front();
  return bucket;
}

void AllReduceThread::Enqueue(size_t number) {
  const AllReduceBucket& planned = plan_[number];
  Channel& channel = channels_[planned.channel];
  const cuda::Stream stream = channel.stream.get();
  const Bucket bucket = [&] {
    const std::lock_guard<std::mutex> lock(mutex_);
    return buckets_[number];
  }();
  const auto address = reinterpret_cast<cuda::Pointer>(bucket.gradients.address);
  const size_t bytes = planned.elements * ElementBytes(bucket.gradients.type);
  if (bucket.is_on_host)
    Check(driver_.to_device(address, arena_->pinned(number), bytes, stream), "starting an all-reduce");
  else
    Check(driver_.stream_wait(stream, bucket.ready, 0), "starting an all-reduce");
  const auto [began, added] = bucket.times;
  if (began != nullptr) Check(driver_.event_record(began, stream), "recording a timing event");
  if (windows_ == nullptr)
    SendBucket(planned, bucket.gradients);
  else if (planned.elements > 0)
    windows_->Add(planned.channel, bucket.gradients, planned.elements, stream);
  if (bucket.is_on_host)
    Check(driver_.to_host(arena_->pinned(number), address, bytes, stream), "finishing an all-reduce");
  Check(driver_.event_record(bucket.added, stream), "finishing an all-reduce");
  if (added != nullptr) Check(driver_.event_record(added, stream), "recording a timing event");
  channel.has_more = true;
  {
    const std::lock_guard<std::mutex> lock(mutex_);
    buckets_[number].state = Bucket::State::kEnqueued;
  }
  changed_.notify_all();
}

void AllReduceThread::SendBucket(const AllReduceBucket& bucket, Gradients gradients) {
  for (const auto& step : bucket.steps) {
    if (const auto* const transfer = std::get_if<Transfer>(&step)) {
      Send(bucket.channel, gradients, *transfer);
    } else {
      const auto& [offset, length, others, before, stride] = std::get<Addition>(step);
      const Gradients own{gradients.address + offset * ElementBytes(gradients.type), gradients.type};
      kernels_.AddReceived(own, arena_->received(bucket.channel), length, stride, others, before,
                           channels_[bucket.channel].stream.get());
    }
  }
}

void AllReduceThread::Send(size_t number, Gradients gradients, const Transfer& transfer) {
  const Channel& channel = channels_[number];
  const size_t element_bytes = ElementBytes(gradients.type);
  const cuda::Stream stream = channel.stream.get();
  nccl::Result result = nccl_.group_start();
  for (const auto& [is_sent, peer, in_bucket, offset, length] : transfer) {
    char* const address = (in_bucket ? gradients.address : arena_->received(number)) + offset * element_bytes;
    const nccl::Result status =
        is_sent ? nccl_.send(address, length * element_bytes, nccl::kInt8, peer, channel.communicator, stream)
                : nccl_.receive(address, length * element_bytes, nccl::kInt8, peer, channel.communicator, stream);
    if (status != nccl::kSuccess && status != nccl::kInProgress) result = status;
  }
  const nccl::Result ended = nccl_.group_end();
  Await(channel, result == nccl::kSuccess ? ended : result);
}

}  // namespace hayate::send_receive
