#include "gpu/all_reduce/thread.h"

#include <utility>

#include "eager/signals.h"

namespace hayate {
namespace {

using cuda::Check;
using std::chrono::milliseconds;

// How often the thread looks whether a rank is lost.
constexpr milliseconds kWatchInterval{5};
// Most blocks of threads for NCCL's kernels of each channel. They leave the rest of the GPU to the kernels that compute. So few
// always fit on the GPU together, also those of other ranks that share it. NCCL_MAX_CTAS overrides this.
constexpr std::array<int, kAllReduceChannels> kMaxBlocks{4, 16};
// The memory of a rank grows in the first two steps. In later ones its gradients lie where they lay before.
constexpr size_t kStepsBeforeWindows = 2;

}  // namespace

AllReduceThread::AllReduceThread(const AllReduceMembership& membership, cuda::Context context, const GpuKernels& kernels,
                               GpuMemory* memory)
    : nccl_(nccl::Load()),
      driver_(cuda::Load()),
      membership_(membership),
      context_(context),
      kernels_(kernels),
      events_(cuda::kEventDisableTiming),
      channels_{Channel(0), Channel(1)},
      memory_(memory) {
  for (Channel& channel : channels_) channel.marker = events_.Take();
  const SignalsHeld held;
  thread_ = std::thread([this] { Run(); });
  std::unique_lock<std::mutex> alone(mutex_);
  changed_.wait(alone, [this] { return is_connected_ || failure_.has_value(); });
}

AllReduceThread::~AllReduceThread() {
  {
    const std::lock_guard<std::mutex> alone(mutex_);
    is_closed_ = true;
  }
  changed_.notify_all();
  thread_.join();
}

void AllReduceThread::Prepare(std::vector<AllReduceBucket> plan, const std::array<float*, kAllReduceChannels>& received,
                             bool opens_windows) {
  const std::lock_guard<std::mutex> alone(mutex_);
  for (const Bucket& bucket : buckets_) {
    if (bucket.state != Bucket::State::kIdle) Refuse("a bucket of the plan before is still under way");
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
  const std::lock_guard<std::mutex> alone(mutex_);
  Bucket& bucket = buckets_.at(number);
  if (bucket.state != Bucket::State::kIdle) Refuse("bucket " + std::to_string(number) + " is under way already");
  Check(driver_.event_record(bucket.ready, compute), "starting an exchange");
  bucket.state = Bucket::State::kStarted;
  bucket.numbers = numbers;
  bucket.times = times;
  started_.push_back(number);
  changed_.notify_all();
}

void AllReduceThread::Join(size_t number, cuda::Stream compute) {
  std::unique_lock<std::mutex> alone(mutex_);
  Bucket& bucket = buckets_.at(number);
  if (bucket.state == Bucket::State::kIdle) Refuse("bucket " + std::to_string(number) + " was not started");
  changed_.wait(alone, [&] { return bucket.state == Bucket::State::kEnqueued || failure_.has_value(); });
  if (bucket.state == Bucket::State::kEnqueued) Check(driver_.stream_wait(compute, bucket.added, 0), "waiting for a sum");
  bucket.state = Bucket::State::kIdle;
}

void AllReduceThread::ThrowIfFailed() {
  const std::lock_guard<std::mutex> alone(mutex_);
  if (failure_.has_value()) throw Failure(*failure_);
  if (numbers_ != nullptr && numbers_->Read(kEnded) != 0) throw Failure(TF_CANCELLED, "another rank has ended the exchange");
}

void AllReduceThread::Run() {
  try {
    Check(driver_.set_context(context_), "entering the GPU");
    for (size_t at = 0; at < kAllReduceChannels; at++) Connect(channels_[at], membership_.unique_id[at]);
    {
      const std::lock_guard<std::mutex> alone(mutex_);
      is_connected_ = true;
    }
    changed_.notify_all();
    while (true) {
      Watch();
      if (const std::optional<size_t> bucket = Next()) Enqueue(*bucket);
    }
  } catch (const Failure& failure) {
    const std::lock_guard<std::mutex> alone(mutex_);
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
  std::unique_lock<std::mutex> alone(mutex_);
  changed_.wait_for(alone, kWatchInterval, [this] { return !started_.empty() || is_closed_; });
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
    const std::lock_guard<std::mutex> alone(mutex_);
    return buckets_[number];
  }();
  Check(driver_.stream_wait(stream, bucket.ready, 0), "starting an exchange");
  const auto [began, added] = bucket.times;
  if (began != nullptr) Check(driver_.event_record(began, stream), "marking the time");
  if (windows_ == nullptr) SendBucket(planned, channel, bucket.numbers);
  else if (planned.elements > 0) AddInWindows(planned.channel, bucket.numbers, planned.elements);
  Check(driver_.event_record(bucket.added, stream), "ending an exchange");
  if (added != nullptr) Check(driver_.event_record(added, stream), "marking the time");
  channel.has_more = true;
  {
    const std::lock_guard<std::mutex> alone(mutex_);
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
      kernels_.AddContributions(numbers + offset, channel.received, length, stride, others, before, channel.stream.get());
    }
  }
}

void AllReduceThread::Send(Channel& channel, float* numbers, const Transfer& transfer) {
  const cuda::Stream stream = channel.stream.get();
  nccl::Result result = nccl_.group_start();
  for (const auto& [is_sent, peer, in_bucket, offset, length] : transfer) {
    float* const place = (in_bucket ? numbers : channel.received) + offset;
    const nccl::Result asked =
        is_sent ? nccl_.send(place, length, nccl::kFloat32, peer, channel.communicator, stream)
                : nccl_.receive(place, length, nccl::kFloat32, peer, channel.communicator, stream);
    if (asked != nccl::kSuccess && asked != nccl::kInProgress) result = asked;
  }
  const nccl::Result ended = nccl_.group_end();
  Await(channel, result == nccl::kSuccess ? ended : result);
}

}  // namespace hayate
