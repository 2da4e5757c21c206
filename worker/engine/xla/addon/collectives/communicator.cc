#include "collectives/communicator.h"

#include <algorithm>
#include <limits>
#include <utility>
#include <vector>

namespace hayate {
namespace {

using cuda::Check;
using Lock = std::unique_lock<std::mutex>;

constexpr std::chrono::milliseconds kWatchInterval{5};
// While an NCCL call is in progress, poll it without sleeping for kSpinDuration, and then sleep between polls. Most
// calls finish within 300 µs, and each sleep adds 50 µs of latency.
constexpr std::chrono::microseconds kSpinDuration{300}, kSleepDuration{50};
// If the thread of Run() has not checked for cancellation for this long, the watchdog treats it as blocked.
constexpr std::chrono::milliseconds kBlockedDuration{250};
// See crds/hang-limit.ts.
constexpr int kPassesPerLimit = 3;

}  // namespace

Communicator::Communicator(const nccl::Library& nccl, const Membership& membership)
    : nccl_(nccl),
      driver_(cuda::Load()),
      membership_(membership),
      events_(cuda::kEventDisableTiming),
      progress_events_(cuda::kEventDisableTiming),
      thread_([this] { Run(); }) {
  Lock lock(mutex_);
  changed_.wait(lock, [this] { return is_connected_ || failure_.has_value(); });
  watchdog_ = std::thread([this] { WatchThread(); });
}

Communicator::~Communicator() {
  {
    const Lock lock(mutex_);
    is_closed_ = true;
  }
  changed_.notify_all();
  thread_.join();
  watchdog_.join();
}

void Communicator::Start(const Launch& launch, std::optional<cuda::Stream> compute) {
  Lock lock(mutex_);
  Bucket& bucket = buckets_[launch.bucket];
  bucket.is_started = true;
  if (failure_.has_value()) return;
  if (bucket.done == nullptr) bucket.done = events_.Take();
  const cuda::Event ready = compute ? events_.Take() : nullptr;
  // Release the mutex while calling event_record, because that call blocks if CUDA's launch queue is full. If a
  // collective hangs in the meantime, the watchdog thread needs the mutex to abort the collective.
  lock.unlock();
  if (compute) Check(driver_.event_record(ready, *compute), "starting a collective");
  lock.lock();
  bucket.queued++;
  queue_.push_back({launch, ready, bucket.done});
  changed_.notify_all();
}

cuda::Event Communicator::Finish(size_t id) {
  Lock lock(mutex_);
  Bucket& bucket = buckets_[id];
  if (!std::exchange(bucket.is_started, false))
    ThrowInvalidArgument("bucket " + std::to_string(id) + " was not started");
  changed_.wait(lock, [&] { return bucket.queued == 0 || failure_.has_value(); });
  return failure_.has_value() ? nullptr : bucket.done;
}

bool Communicator::IsBusy() {
  const Lock lock(mutex_);
  return std::ranges::any_of(buckets_, [](const auto& entry) { return entry.second.is_started; });
}

void Communicator::ThrowIfFailed() {
  const Lock lock(mutex_);
  if (failure_.has_value()) throw Failure(*failure_);
}

void Communicator::Run() {
  try {
    cuda::UsePrimaryContext();
    nccl::Config config;
    const nccl::Result result =
        nccl_.connect(&communicator_, membership_.world_size, membership_.unique_id, membership_.rank, &config);
    Await(communicator_, result);
    if (membership_.ranks_per_pod > 0) {
      Split(membership_.rank / membership_.ranks_per_pod, &within_pod_);
      Split(membership_.rank % membership_.ranks_per_pod, &between_pods_);
    }
    {
      const Lock lock(mutex_);
      is_connected_ = true;
      checked_ = Clock::now();
    }
    changed_.notify_all();
    while (true) {
      Watch();
      if (const std::optional<Queued> queued = Next()) Enqueue(*queued);
    }
  } catch (const Failure& failure) {
    Fail(failure);
  }
}

// The watchdog thread. It aborts the collectives if the thread that executes Run() is stuck in the CUDA driver. This
// happens if XLA loads a kernel after a peer was lost. While CUDA loads a kernel, it blocks other threads until all
// running kernels have ended. But a running collective never ends, because it waits for the lost peer.
void Communicator::WatchThread() {
  Lock lock(mutex_);
  while (!failure_.has_value()) {
    const auto blocked = Clock::now() - checked_;
    const bool is_cancelled = blocked > kBlockedDuration && (*membership_.cancelled != 0 || is_closed_);
    lock.unlock();
    if (blocked > kBlockedDuration) Publish(CollectiveState::kUnknown);
    if (is_cancelled) return Fail(Failure(Code::kCancelled, "the operation was cancelled"));
    // Loading a kernel also waits for this rank's own computation, whose length is unknown in the first pass.
    const int32_t min_blocked_ms = *membership_.min_blocked_ms;
    const auto limit = std::max(Timeout(), std::chrono::milliseconds(min_blocked_ms));
    if (blocked > limit) return Fail(Failure(Code::kDeadlineExceeded, "the all-reduce did not complete"));
    std::this_thread::sleep_for(kWatchInterval);
    lock.lock();
  }
}

void Communicator::Fail(const Failure& failure) {
  {
    const Lock lock(mutex_);
    if (failure_.has_value()) return;
    failure_.emplace(failure);
  }
  changed_.notify_all();
  // Abort only after recording the failure, because aborted collectives complete normally with undefined results.
  Abort();
}

void Communicator::Split(int color, nccl::Communicator* child) {
  // The split is asynchronous: an NCCL thread sets `*child` after the call has returned. Poll until `*child` is set.
  const nccl::Result result = nccl_.split(communicator_, color, membership_.rank, child, nullptr);
  Await(communicator_, result == nccl::kSuccess ? nccl::kInProgress : result);
  const auto since = Clock::now();
  while (__atomic_load_n(child, __ATOMIC_ACQUIRE) == nullptr) {
    ThrowIfTimedOut(since, "the ranks did not connect to each other");
    std::this_thread::sleep_for(kSleepDuration);
    Await(communicator_, nccl::kInProgress);
  }
  Await(*child, nccl::kInProgress);
}

void Communicator::Abort() {
  // Abort all communicators in parallel, since one abort may wait for a hung kernel of another communicator.
  std::vector<std::thread> threads;
  for (nccl::Communicator* const group : {&within_pod_, &between_pods_}) {
    if (const nccl::Communicator child = __atomic_load_n(group, __ATOMIC_ACQUIRE))
      threads.emplace_back([this, child] { nccl_.abort(child); });
  }
  if (communicator_ != nullptr) nccl_.abort(communicator_);
  for (std::thread& thread : threads) thread.join();
}

std::optional<Communicator::Queued> Communicator::Next() {
  Lock lock(mutex_);
  changed_.wait_for(lock, kWatchInterval, [this] { return !queue_.empty() || is_closed_; });
  if (queue_.empty()) return std::nullopt;
  const Queued queued = queue_.front();
  queue_.pop_front();
  return queued;
}

void Communicator::Enqueue(const Queued& queued) {
  const char* const what = "enqueuing a collective";
  const auto& [launch, ready, done] = queued;
  Channel& channel = launch.is_within_pod && within_pod_ != nullptr ? local_ : main_;
  const cuda::Stream stream = channel.stream.get();
  const auto address = reinterpret_cast<cuda::Pointer>(launch.address);
  const size_t bytes = launch.elements * nccl::BytesOf(launch.type);
  if (ready != nullptr) Check(driver_.stream_wait(stream, ready, 0), what);
  const cuda::Event computed = ready == nullptr ? nullptr : progress_events_.Record(stream);
  if (launch.host != nullptr) Check(driver_.to_device(address, launch.host, bytes, stream), what);
  if (launch.started != nullptr) Check(driver_.event_record(launch.started.get(), stream), what);
  if (bytes > 0) Call(launch, stream);
  if (launch.ended != nullptr) Check(driver_.event_record(launch.ended.get(), stream), what);
  if (launch.host != nullptr) Check(driver_.to_host(launch.host, address, bytes, stream), what);
  Check(driver_.event_record(done, stream), what);
  channel.pending.push_back({computed, progress_events_.Record(stream)});
  {
    const Lock lock(mutex_);
    if (ready != nullptr) events_.Release(ready);
    buckets_[launch.bucket].queued--;
  }
  changed_.notify_all();
}

void Communicator::Call(const Launch& launch, cuda::Stream stream) {
  char* const all = launch.address;
  const nccl::DataType type = launch.type;
  const nccl::Communicator world = communicator_;
  nccl::Communicator group = world;
  int ranks = membership_.world_size, rank = membership_.rank;
  if (const int ranks_per_pod = membership_.ranks_per_pod) {
    group = launch.is_within_pod ? within_pod_ : between_pods_;
    ranks = launch.is_within_pod ? ranks_per_pod : ranks / ranks_per_pod;
    rank = launch.is_within_pod ? rank % ranks_per_pod : rank / ranks_per_pod;
  }
  const size_t shard_elements = launch.elements / ranks;
  char* const shard = all + rank * shard_elements * nccl::BytesOf(type);
  ThrowIfFailed();
  switch (launch.collective) {
    case Collective::kAllReduce:
      return Await(world, nccl_.all_reduce(all, all, launch.elements, type, nccl::kSum, world, stream));
    case Collective::kReduceScatter:
      return Await(group, nccl_.reduce_scatter(all, shard, shard_elements, type, nccl::kSum, group, stream));
    case Collective::kAllGather:
      return Await(group, nccl_.all_gather(shard, all, shard_elements, type, group, stream));
    case Collective::kAllToAll:
      return Await(group, AllToAll(launch, group, rank, ranks, stream));
    case Collective::kBroadcast:
      return Await(world, nccl_.broadcast(all, all, launch.elements, type, 0, world, stream));
  }
  ThrowInvalidArgument("unknown collective");
}

// Uses grouped sends and receives instead of ncclAlltoAll, which does the same internally but needs NCCL 2.28.
nccl::Result Communicator::AllToAll(const Launch& launch, nccl::Communicator group, int rank, int ranks,
                                    cuda::Stream stream) {
  const size_t row_elements = launch.elements / (2 * ranks);
  const size_t row_bytes = row_elements * nccl::BytesOf(launch.type);
  const char* const sent = launch.address;
  char* const received = launch.address + ranks * row_bytes;
  const auto has_failed = [](nccl::Result result) { return result != nccl::kSuccess && result != nccl::kInProgress; };
  nccl::Result result = nccl_.group_start();
  for (int peer = 0; peer < ranks && !has_failed(result); peer++) {
    if (peer == rank) continue;
    result = nccl_.send(sent + peer * row_bytes, row_elements, launch.type, peer, group, stream);
    if (has_failed(result)) break;
    result = nccl_.receive(received + peer * row_bytes, row_elements, launch.type, peer, group, stream);
  }
  // End the NCCL group even after a failure. Otherwise this thread's later calls would become part of it.
  const nccl::Result ended = nccl_.group_end();
  return has_failed(result) ? result : ended;
}

void Communicator::Await(nccl::Communicator communicator, nccl::Result result) {
  const auto since = Clock::now();
  while (result == nccl::kInProgress) {
    ThrowIfCancelled();
    ThrowIfTimedOut(since, "the ranks did not connect to each other");
    if (Clock::now() - since < kSpinDuration)
      std::this_thread::yield();
    else
      std::this_thread::sleep_for(kSleepDuration);
    result = StateOf(communicator);
  }
  if (result != nccl::kSuccess) throw nccl::FailureOf(nccl_, result);
}

nccl::Result Communicator::StateOf(nccl::Communicator communicator) {
  // Hold the lock from the failure check until the NCCL call returns. After a failure, Abort() frees the NCCL
  // communicator, so the communicator must no longer be queried.
  const Lock lock(mutex_);
  if (failure_.has_value()) throw Failure(*failure_);
  nccl::Result state = nccl::kSuccess;
  nccl_.state(communicator, &state);
  return state;
}

void Communicator::Watch() {
  ThrowIfCancelled();
  for (const nccl::Communicator communicator : {communicator_, within_pod_, between_pods_}) {
    const nccl::Result state = communicator == nullptr ? nccl::kSuccess : StateOf(communicator);
    if (state != nccl::kInProgress) Await(communicator, state);
  }
  WatchProgress();
}

void Communicator::WatchProgress() {
  const bool main_waits = WaitsForPeers(main_);
  const bool local_waits = WaitsForPeers(local_);
  Publish(main_waits || local_waits ? CollectiveState::kWaiting : CollectiveState::kOutside);
  if (main_.pending.empty() && local_.pending.empty()) progressed_ = Clock::now();
  if (!main_waits && !local_waits) unblocked_ = Clock::now();
  ThrowIfTimedOut(std::max(progressed_, unblocked_), "the all-reduce did not complete");
}

bool Communicator::WaitsForPeers(Channel& channel) {
  for (; !channel.pending.empty(); channel.pending.pop_front()) {
    auto& [computed, done] = channel.pending.front();
    if (computed != nullptr) {
      if (!progress_events_.IsComplete(computed)) return false;
      progress_events_.Release(std::exchange(computed, nullptr));
      AllowFor(unblocked_ - progressed_);
    }
    if (!progress_events_.IsComplete(done)) return true;
    progress_events_.Release(done);
    progressed_ = Clock::now();
  }
  return false;
}

void Communicator::Publish(CollectiveState state) {
  const Lock lock(mutex_);
  if (failure_.has_value()) return;
  __atomic_store_n(membership_.collective_state, static_cast<int32_t>(state), __ATOMIC_RELAXED);
}

void Communicator::AllowFor(Clock::duration computation) {
  const int64_t limit_ms = kPassesPerLimit * std::chrono::duration_cast<std::chrono::milliseconds>(computation).count();
  if (limit_ms <= Timeout().count()) return;
  const int64_t longest_ms = std::numeric_limits<int32_t>::max();
  __atomic_store_n(membership_.min_timeout_ms, static_cast<int32_t>(std::min(limit_ms, longest_ms)), __ATOMIC_RELAXED);
}

std::chrono::milliseconds Communicator::Timeout() const {
  const std::chrono::milliseconds of_passes{__atomic_load_n(membership_.min_timeout_ms, __ATOMIC_RELAXED)};
  return std::max(membership_.timeout, of_passes);
}

void Communicator::ThrowIfCancelled() {
  if (*membership_.cancelled != 0) throw Failure(Code::kCancelled, "the operation was cancelled");
  const Lock lock(mutex_);
  checked_ = Clock::now();
  if (is_closed_) throw Failure(Code::kCancelled, "the communicator was closed");
}

void Communicator::ThrowIfTimedOut(Clock::time_point since, const char* what) const {
  if (Clock::now() - since > Timeout()) throw Failure(Code::kDeadlineExceeded, what);
}

}  // namespace hayate
