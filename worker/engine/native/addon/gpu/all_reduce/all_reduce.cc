#include "gpu/all_reduce/all_reduce.h"

namespace hayate {
namespace {

// A timing event costs 2 to 5 µs and a step joins dozens of buckets, so sample only every 16th step. The offset skips
// the slow warm-up steps.
constexpr size_t kSamplePeriod = 16, kSampleOffset = 5;

}  // namespace

GpuAllReduce::GpuAllReduce(cuda::Context context, cuda::Stream compute, GpuKernels& kernels, GpuClock& clock,
                           GpuMemory* memory)
    : driver_(cuda::Load()),
      context_(context),
      compute_(compute),
      kernels_(kernels),
      memory_(memory),
      clock_(clock),
      events_(0) {}

std::string GpuAllReduce::LibraryName() const { return "NCCL " + nccl::VersionText(nccl::VersionOf(nccl::Load())); }

UniqueIds GpuAllReduce::GetUniqueId() {
  UniqueIds unique_id;
  for (nccl::UniqueId& id : unique_id) {
    const nccl::Result result = nccl::Load().unique_id(&id);
    if (result != nccl::kSuccess) throw nccl::FailureOf(nccl::Load(), result);
  }
  return unique_id;
}

void GpuAllReduce::Connect(const AllReduceMembership& membership) {
  Close();
  thread_ = std::make_unique<AllReduceThread>(membership, context_, kernels_, memory_);
  thread_->ThrowIfFailed();
}

AllReduceThread& GpuAllReduce::ranks() const {
  if (thread_ == nullptr) ThrowInvalidArgument("the all-reduce is not connected");
  return *thread_;
}

std::array<size_t, 2> GpuAllReduce::StartTimed(size_t bucket, float* numbers) {
  BucketTimes times;
  const size_t began = clock_.Reserve(&times.began), added = clock_.Reserve(&times.added);
  ranks().Start(bucket, numbers, compute_, times);
  return {began, added};
}

void GpuAllReduce::Join(size_t bucket) {
  if (bucket == 0) steps_++;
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
    events_.GiveBack(before);
    events_.GiveBack(after);
    waits_.pop_front();
    if (waits_.empty()) waited_ = std::exchange(measuring_, 0);
  }
  return waited_;
}

}  // namespace hayate
