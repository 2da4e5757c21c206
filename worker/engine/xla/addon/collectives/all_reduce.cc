#include "collectives/all_reduce.h"

#include <algorithm>

namespace hayate {

GpuAllReduce::~GpuAllReduce() {
  // Abort the communicator before synchronizing, because the compute stream may be waiting for a lost rank.
  communicator_.reset();
  driver_.stream_synchronize(compute_);
}

void GpuAllReduce::Connect(const nccl::Library& nccl, const Membership& membership) {
  communicator_.reset();
  communicator_ = std::make_unique<Communicator>(nccl, membership);
  communicator_->ThrowIfFailed();
}

Communicator& GpuAllReduce::communicator() const {
  if (communicator_ == nullptr) ThrowInvalidArgument("the all-reduce is not connected");
  return *communicator_;
}

const Arena& GpuAllReduce::arena() const {
  if (arena_ == nullptr) ThrowInvalidArgument("the all-reduce buffers are not allocated");
  return *arena_;
}

char* GpuAllReduce::Allocate(size_t gradient_bytes) {
  if (communicator_ != nullptr) {
    communicator_->ThrowIfFailed();
    if (communicator_->IsBusy()) ThrowInvalidArgument("a bucket of the previous buffers is still in flight");
  }
  cuda::Check(driver_.stream_synchronize(compute_), "waiting for the GPU");
  arena_.reset();
  arena_ = std::make_unique<Arena>(client_, gradient_bytes);
  host_slots_.clear();
  return arena_->gradients().data();
}

void GpuAllReduce::Start(const Launch& launch) {
  const std::span<char> gradients = arena().gradients();
  const char* const end = launch.address + launch.elements * nccl::BytesOf(launch.type);
  if (launch.address < gradients.data() || end > gradients.data() + gradients.size())
    ThrowInvalidArgument("bucket " + std::to_string(launch.bucket) + " is outside the arena");
  communicator().Start(launch, compute_);
}

void GpuAllReduce::Join(size_t bucket) {
  if (const cuda::Event done = communicator().Finish(bucket))
    cuda::Check(driver_.stream_wait(compute_, done, 0), "waiting for a collective");
}

char* GpuAllReduce::Pinned(size_t bucket) {
  return arena().pinned(host_slots_.try_emplace(bucket, host_slots_.size()).first->second);
}

void GpuAllReduce::StartFromHost(size_t bucket, std::span<const char> values) {
  if (values.size() > kHostBucketBytes) ThrowInvalidArgument("host bucket " + std::to_string(bucket) + " is too large");
  char* const host = Pinned(bucket);
  std::ranges::copy(values, host);
  const size_t elements = values.size() / sizeof(float);
  communicator().Start({bucket, Collective::kAllReduce, arena().staging(), elements, nccl::kFloat32, host}, {});
}

void GpuAllReduce::AwaitOnHost(size_t bucket, std::span<char> sums) {
  if (const cuda::Event done = communicator().Finish(bucket))
    cuda::Check(driver_.event_synchronize(done), "waiting for a collective");
  communicator().ThrowIfFailed();
  std::copy_n(Pinned(bucket), std::min(sums.size(), kHostBucketBytes), sums.begin());
}

void GpuAllReduce::Broadcast(std::span<char> memory) {
  const char* const what = "broadcasting the state";
  const std::span<char> buffer = arena().gradients();
  if (buffer.empty()) ThrowInvalidArgument("a broadcast needs a buffer");
  const auto address = reinterpret_cast<cuda::Pointer>(buffer.data());
  const bool is_root = communicator().rank() == 0;
  for (size_t first = 0; first < memory.size(); first += buffer.size()) {
    const size_t bytes = std::min(buffer.size(), memory.size() - first);
    if (is_root) cuda::Check(driver_.to_device(address, &memory[first], bytes, compute_), what);
    Start({0, Collective::kBroadcast, buffer.data(), bytes, nccl::kUint8});
    Join(0);
    cuda::Check(driver_.stream_synchronize(compute_), what);
    // Check for failure before copying, so that a failed broadcast cannot corrupt `memory`. This rank may still need
    // the state in `memory` to restart.
    communicator().ThrowIfFailed();
    if (!is_root) cuda::Check(driver_.to_host(&memory[first], address, bytes, compute_), what);
  }
  cuda::Check(driver_.stream_synchronize(compute_), what);
}

}  // namespace hayate
