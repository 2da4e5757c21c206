// Streams and events of an emulated GPU. It does everything as late as possible, and what may run at the same time in
// any order. All threads may use them.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <functional>
#include <memory>
#include <mutex>
#include <random>
#include <stdexcept>
#include <thread>
#include <vector>

#include "cuda/driver.h"

namespace emulated {

struct Op {
  std::function<bool()> may;  // may be empty
  std::function<void()> run;
  // Whether it waits for other processes or threads.
  bool is_for_others = false;
};
struct Stream {
  std::deque<Op> ops;
};
struct Event {
  std::shared_ptr<bool> last = std::make_shared<bool>(true);
  // The time of the emulated GPU when the event was reached.
  std::shared_ptr<double> when = std::make_shared<double>(0);
};

// Guards everything below. Nobody may wait while holding it.
inline std::recursive_mutex turn;
using Turn = std::lock_guard<std::recursive_mutex>;

inline Stream default_stream;
inline std::vector<Stream*> streams{&default_stream};
inline std::mt19937 chance(1);
inline double things_done = 0;

inline bool MayRun(const Stream* stream) {
  return !stream->ops.empty() && (!stream->ops.front().may || stream->ops.front().may());
}

// Does one chunk of work that may be done now. False if there is none.
inline bool Advance() {
  const Turn alone(turn);
  std::vector<Stream*> ready;
  for (Stream* const stream : streams) {
    if (MayRun(stream)) ready.push_back(stream);
  }
  if (ready.empty()) return false;
  Stream* const chosen = ready[chance() % ready.size()];
  const Op op = std::move(chosen->ops.front());
  chosen->ops.pop_front();
  things_done++;
  op.run();
  return true;
}

inline bool IsForOthers() {
  return std::any_of(streams.begin(), streams.end(),
                     [](const Stream* stream) { return !stream->ops.empty() && stream->ops.front().is_for_others; });
}

template <typename Condition>
void AdvanceUntil(Condition is_true) {
  while (true) {
    {
      const Turn alone(turn);
      if (is_true()) return;
      if (Advance()) continue;
      if (!IsForOthers()) throw std::runtime_error("the host waits for a GPU that waits for the host");
    }
    std::this_thread::sleep_for(std::chrono::microseconds(50));
  }
}

// Like CUDA, loading a kernel waits for all running work, and blocks the event calls of other threads meanwhile.
inline std::atomic<bool> is_loading = false;

inline void LoadKernel() {
  is_loading = true;
  AdvanceUntil([] { return std::ranges::all_of(streams, [](const Stream* stream) { return stream->ops.empty(); }); });
  is_loading = false;
}

inline void AwaitLoading() {
  while (is_loading) std::this_thread::sleep_for(std::chrono::microseconds(50));
}

// Sometimes does a little work.
inline void PassTime() {
  const Turn alone(turn);
  if (chance() % 4 != 0) return;
  for (int things = chance() % 6; things > 0 && Advance(); things--) continue;
}

inline Stream* Of(hayate::cuda::Stream stream) {
  return stream == nullptr ? &default_stream : static_cast<Stream*>(stream);
}
inline Event* EventOf(hayate::cuda::Event event) { return static_cast<Event*>(event); }

inline void Add(hayate::cuda::Stream stream, std::function<void()> run, std::function<bool()> may = nullptr,
                bool is_for_others = false) {
  const Turn alone(turn);
  PassTime();
  Of(stream)->ops.push_back({std::move(may), std::move(run), is_for_others});
}

// Enqueues a copy that takes some time.
inline void AddCopy(hayate::cuda::Stream stream, void* to, const void* from, size_t bytes) {
  constexpr size_t kChunks = 3;
  for (size_t chunk = 0; chunk < kChunks; chunk++) {
    const size_t first = bytes * chunk / kChunks, last = bytes * (chunk + 1) / kChunks;
    Add(stream,
        [=] { std::memcpy(static_cast<char*>(to) + first, static_cast<const char*>(from) + first, last - first); });
  }
}

}  // namespace emulated
