#include "collectives/arena.h"

#include "failure.h"

namespace hayate {

Arena::Arena(Client& client, size_t gradient_bytes) : gradient_bytes_(gradient_bytes) {
  const char* const what = "allocating all-reduce buffers";
  const cuda::Driver& driver = cuda::Load();
  const cuda::Stream compute = client.plugin.compute_stream;
  const size_t bytes = kHostBucketBytes + gradient_bytes;
  const Id buffer = client.Allocate(bytes);
  device_ = Memory(static_cast<char*>(client.Address(buffer)), [&client, buffer](char*) { client.Destroy(buffer); });
  void* pinned = nullptr;
  cuda::Check(driver.host_allocate(&pinned, kHostBuckets * kHostBucketBytes, cuda::kHostPortable), what);
  pinned_ = Memory(static_cast<char*>(pinned), driver.host_free);
  cuda::Check(driver.fill(reinterpret_cast<cuda::Pointer>(device_.get()), 0, bytes / 4, compute), what);
  cuda::Check(driver.stream_synchronize(compute), what);
}

char* Arena::pinned(size_t slot) const {
  if (slot >= kHostBuckets) ThrowInvalidArgument("there are too many host buckets");
  return pinned_.get() + slot * kHostBucketBytes;
}

}  // namespace hayate
