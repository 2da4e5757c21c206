// The interface that the compute thread uses to run GPU collectives. Only AwaitOnHost and Broadcast wait for the GPU.
#pragma once

#include <map>
#include <memory>

#include "collectives/arena.h"
#include "collectives/communicator.h"

namespace hayate {

class GpuAllReduce {
 public:
  explicit GpuAllReduce(Client& client)
      : driver_(cuda::Load()), client_(client), compute_(client.plugin.compute_stream) {}
  // Aborts the NCCL communicator and frees the communication buffers.
  ~GpuAllReduce();

  // Blocks until all ranks have connected.
  void Connect(const nccl::Library& nccl, const Membership& membership);
  // Throws Failure if Connect was not called.
  Communicator& communicator() const;
  // Reallocates the communication buffers, and returns the gradient buffer's address. No collective may be in flight.
  char* Allocate(size_t gradient_bytes);
  // Runs a collective on a range of the gradient buffer, after all work that is already enqueued on the compute stream.
  void Start(const Launch& launch);
  // Makes the compute stream wait until all collectives that were started for `bucket` have completed or failed.
  void Join(size_t bucket);
  // All-reduces float32 values from the host, independently of the compute stream.
  void StartFromHost(size_t bucket, std::span<const char> values);
  void AwaitOnHost(size_t bucket, std::span<char> sums);
  // Copies rank 0's host `memory` to all ranks. The data passes through the gradient buffers and overwrites them.
  void Broadcast(std::span<char> memory);

 private:
  const Arena& arena() const;
  char* Pinned(size_t bucket);

  const cuda::Driver& driver_;
  Client& client_;
  const cuda::Stream compute_;
  std::unique_ptr<Arena> arena_;
  std::unique_ptr<Communicator> communicator_;
  // Maps each bucket passed to StartFromHost to its slot of pinned host memory.
  std::map<size_t, size_t> host_slots_;
};

}  // namespace hayate
