#include "send_receive/arena.h"

namespace hayate::send_receive {
namespace {

constexpr const char* kAllocating = "allocating all-reduce buffers";

// NCCL_WIN_REQUIRED_ALIGNMENT
size_t WindowAligned(size_t bytes) { return (bytes + 4095) / 4096 * 4096; }

}  // namespace

Arena::Arena(const Sizes& sizes, size_t buckets, const nccl::Library* nccl, cuda::Stream compute)
    : gradient_bytes(sizes.gradient_bytes), is_shareable(nccl != nullptr), bytes_(WindowAligned(gradient_bytes)) {
  for (size_t channel = 0; channel < kAllReduceChannels; channel++) {
    channel_offsets_[channel] = bytes_;
    bytes_ += WindowAligned(kHostBucketBytes + sizes.receive_elements[channel] * sizeof(float));
  }
  const cuda::Driver& driver = cuda::Load();
  device_ = AllocateOnDevice(bytes_, nccl);
  void* pinned = nullptr;
  if (buckets > 0)
    cuda::Check(driver.host_allocate(&pinned, buckets * kHostBucketBytes, cuda::kHostPortable), kAllocating);
  pinned_ = Memory(static_cast<char*>(pinned), driver.host_free);
  cuda::Check(driver.fill(reinterpret_cast<cuda::Pointer>(start()), 0, bytes_ / 4, compute), kAllocating);
  cuda::Check(driver.stream_synchronize(compute), kAllocating);
}

Arena::Memory Arena::AllocateOnDevice(size_t bytes, const nccl::Library* nccl) {
  if (nccl != nullptr) {
    void* address = nullptr;
    const nccl::Result result = nccl->allocate(&address, bytes);
    if (result != nccl::kSuccess) throw nccl::FailureOf(*nccl, result);
    return Memory(static_cast<char*>(address), nccl->free);
  }
  cuda::Pointer address = 0;
  cuda::Check(cuda::Load().memory_allocate(&address, bytes), kAllocating);
  return Memory(reinterpret_cast<char*>(address), [address](char*) { cuda::Load().memory_free(address); });
}

}  // namespace hayate::send_receive
