#include "collectives/arena.h"

#include "failure.h"

namespace hayate {

Arena::Arena(size_t gradient_bytes, cuda::Stream compute) : gradient_bytes_(gradient_bytes) {
  const char* const what = "allocating all-reduce buffers";
  const cuda::Driver& driver = cuda::Load();
  cuda::Pointer address = 0;
  cuda::Check(driver.memory_allocate(&address, bytes()), what);
  device_ = Memory(reinterpret_cast<char*>(address), [address](char*) { cuda::Load().memory_free(address); });
  void* pinned = nullptr;
  cuda::Check(driver.host_allocate(&pinned, kHostBuckets * kHostBucketBytes, cuda::kHostPortable), what);
  pinned_ = Memory(static_cast<char*>(pinned), driver.host_free);
  cuda::Check(driver.fill(address, 0, bytes() / 4, compute), what);
  cuda::Check(driver.stream_synchronize(compute), what);
}

char* Arena::pinned(size_t slot) const {
  if (slot >= kHostBuckets) ThrowInvalidArgument("there are too many host buckets");
  return pinned_.get() + slot * kHostBucketBytes;
}

}  // namespace hayate
