// GPU collectives, as seen by the compute thread. Only AwaitOnHost and Broadcast wait for the GPU.
#pragma once

#include <deque>
#include <map>
#include <memory>
#include <utility>

#include "collectives/arena.h"
#include "collectives/communicator.h"

namespace hayate {

class GpuAllReduce {
 public:
  explicit GpuAllReduce(Client& client)
      : driver_(cuda::Load()), client_(client), compute_(client.plugin.compute_stream), events_(0) {}
  // Aborts the communicator and frees the arena.
  ~GpuAllReduce();

  // Blocks until all ranks have connected.
  void Connect(const nccl::Library& nccl, const Membership& membership);
  // Throws Failure if Connect was not called.
  Communicator& communicator() const;
  // Replaces the arena, and returns the address of the gradients. No bucket may be in flight.
  char* Allocate(size_t gradient_bytes);
  // Runs a collective on a range of the gradients, after the work that is already enqueued on the compute stream.
  void Start(const Launch& launch);
  // Makes the compute stream wait until all launches of the bucket have completed or failed.
  void Join(size_t bucket, bool is_timed);
  // All-reduces float32 values from the host, independently of the compute stream.
  void StartFromHost(size_t bucket, std::span<const char> values);
  void AwaitOnHost(size_t bucket, std::span<char> sums);
  // Overwrites host memory with rank 0's. The data passes through the gradient buffers and destroys their contents.
  void Broadcast(std::span<char> memory);
  // The milliseconds that the GPU has stalled in timed joins since the previous call. Only finished joins count.
  double TakeWaited();

 private:
  const Arena& arena() const;
  char* Pinned(size_t bucket);
  void WaitFor(size_t bucket);

  const cuda::Driver& driver_;
  Client& client_;
  const cuda::Stream compute_;
  std::unique_ptr<Arena> arena_;
  std::unique_ptr<Communicator> communicator_;
  // The slot of each host bucket in the arena.
  std::map<size_t, size_t> host_slots_;
  GpuEvents events_;
  // Event pairs around each timed join.
  std::deque<std::pair<cuda::Event, cuda::Event>> waits_;
};

}  // namespace hayate
