#include "send_receive/all_reduce.h"

namespace hayate::send_receive {
namespace {

// A timing event costs 2 to 5 µs and a step joins dozens of buckets, so sample only every 16th step. The offset skips
// the slow warm-up steps.
constexpr size_t kSamplePeriod = 16, kSampleOffset = 5;

}  // namespace

GpuAllReduce::~GpuAllReduce() {
  // Abort first, because the compute stream may be waiting for a lost rank.
  thread_.reset();
  driver_.stream_synchronize(compute_);
}

UniqueIds GpuAllReduce::GetUniqueId(const nccl::Library& nccl) {
  UniqueIds unique_id;
  for (nccl::UniqueId& id : unique_id) {
    const nccl::Result result = nccl.unique_id(&id);
    if (result != nccl::kSuccess) throw nccl::FailureOf(nccl, result);
  }
  return unique_id;
}

void GpuAllReduce::Connect(const nccl::Library& nccl, const AllReduceMembership& membership, const std::string& cubin) {
  thread_.reset();
  kernels_ = std::make_unique<ReductionKernels>(cubin);
  thread_ = std::make_unique<AllReduceThread>(nccl, membership, *kernels_);
  thread_->ThrowIfFailed();
}

AllReduceThread& GpuAllReduce::ranks() const {
  if (thread_ == nullptr) ThrowInvalidArgument("the all-reduce is not connected");
  return *thread_;
}

char* GpuAllReduce::Prepare(std::span<const double> encoded_plan, const Arena::Sizes& sizes, bool is_one_host) {
  const bool is_connected = thread_ != nullptr;
  auto plan = AllReducePlanOf(encoded_plan, is_connected ? thread_->world_size() : 1, sizes.receive_elements);
  if (is_connected) thread_->Prepare({}, nullptr, false);
  cuda::Check(driver_.stream_synchronize(compute_), "waiting for the GPU");
  arena_.reset();
  const bool is_shared = is_connected && is_one_host && thread_->nccl().peer_pointer != nullptr;
  arena_ = std::make_unique<Arena>(sizes, plan.size(), is_shared ? &thread_->nccl() : nullptr, compute_);
  if (is_connected) thread_->Prepare(std::move(plan), arena_.get(), is_one_host);
  first_bucket_.reset();
  steps_ = 0;
  return arena_->start();
}

void GpuAllReduce::Join(size_t bucket) {
  if (!first_bucket_) first_bucket_ = bucket;
  if (bucket == first_bucket_) steps_++;
  if (steps_ % kSamplePeriod != kSampleOffset) return ranks().Join(bucket, compute_);
  const cuda::Event before = events_.Record(compute_);
  ranks().Join(bucket, compute_);
  waits_.emplace_back(before, events_.Record(compute_));
}

double GpuAllReduce::Waited() {
  while (!waits_.empty() && events_.IsComplete(waits_.front().second)) {
    const auto [before, after] = waits_.front();
    float more = 0;
    cuda::Check(driver_.event_elapsed(&more, before, after), "reading the elapsed time");
    measuring_ += more;
    events_.Release(before);
    events_.Release(after);
    waits_.pop_front();
    if (waits_.empty()) waited_ = std::exchange(measuring_, 0);
  }
  return waited_;
}

}  // namespace hayate::send_receive
