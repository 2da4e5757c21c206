// Streams and events of an emulated GPU. It does everything as late as possible, and what may run at the same time in
// any order. All threads may use them.
#pragma once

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

#include "gpu/cuda_driver.h"
#include "emulated_kernels.h"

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

inline std::vector<Stream*> streams;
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

// Sometimes does a little work.
inline void PassTime() {
  const Turn alone(turn);
  if (chance() % 4 != 0) return;
  for (int things = chance() % 6; things > 0 && Advance(); things--) continue;
}

inline Stream* Of(hayate::cuda::Stream stream) { return static_cast<Stream*>(stream); }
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

inline hayate::cuda::Driver StreamDriver() {
  namespace cuda = hayate::cuda;
  cuda::Driver d{};
  d.device_get = [](cuda::Device* gpu, int) { return *gpu = 0, 0; };
  d.device_name = [](char* name, int size, cuda::Device) { return std::strncpy(name, "emulated GPU", size), 0; };
  d.set_context = [](cuda::Context) { return 0; };
  d.device_attribute = [](int* value, int what, cuda::Device) { return *value = what == cuda::kProcessors ? 2 : 9, 0; };
  d.priority_range = [](int* least, int* greatest) { return *least = 0, *greatest = -1, 0; };
  d.stream_create = [](cuda::Stream* made, unsigned, int) {
    const Turn alone(turn);
    streams.push_back(new Stream);
    return *made = streams.back(), 0;
  };
  d.stream_destroy = [](cuda::Stream stream) {
    const Turn alone(turn);
    streams.erase(std::find(streams.begin(), streams.end(), Of(stream)));
    delete Of(stream);
    return 0;
  };
  d.stream_wait = [](cuda::Stream stream, cuda::Event event, unsigned) {
    const Turn alone(turn);
    Add(stream, [] {}, [last = EventOf(event)->last] { return *last; });
    return 0;
  };
  d.stream_synchronize = [](cuda::Stream stream) {
    AdvanceUntil([stream] { return Of(stream)->ops.empty(); });
    return 0;
  };
  d.write_number = [](cuda::Stream stream, cuda::Pointer at, unsigned long long number, unsigned) {
    Add(stream, [=] { __atomic_store_n(reinterpret_cast<unsigned long long*>(at), number, __ATOMIC_SEQ_CST); });
    return 0;
  };
  d.wait_number = [](cuda::Stream stream, cuda::Pointer at, unsigned long long least, unsigned) {
    const auto may = [=] {
      const auto number = __atomic_load_n(reinterpret_cast<unsigned long long*>(at), __ATOMIC_SEQ_CST);
      return static_cast<long long>(number - least) >= 0;
    };
    Add(stream, [] {}, may, true);
    return 0;
  };
  d.event_create = [](cuda::Event* made, unsigned) { return *made = new Event, 0; };
  d.event_destroy = [](cuda::Event event) {
    delete EventOf(event);
    return 0;
  };
  d.event_record = [](cuda::Event event, cuda::Stream stream) {
    const Turn alone(turn);
    const auto happened = EventOf(event)->last = std::make_shared<bool>(false);
    const auto when = EventOf(event)->when = std::make_shared<double>(0);
    Add(stream, [happened, when] { *happened = true, *when = things_done; });
    return 0;
  };
  d.event_query = [](cuda::Event event) {
    const Turn alone(turn);
    PassTime();
    return *EventOf(event)->last ? 0 : cuda::kNotReady;
  };
  d.event_synchronize = [](cuda::Event event) {
    AdvanceUntil([event] { return *EventOf(event)->last; });
    return 0;
  };
  d.event_elapsed = [](float* milliseconds, cuda::Event from, cuda::Event to) {
    const Turn alone(turn);
    *milliseconds = static_cast<float>((*EventOf(to)->when - *EventOf(from)->when) / 8);
    return *EventOf(from)->last && *EventOf(to)->last ? 0 : 1;
  };
  d.to_device = [](cuda::Pointer to, const void* from, size_t bytes, cuda::Stream stream) {
    return AddCopy(stream, reinterpret_cast<void*>(to), from, bytes), 0;
  };
  d.to_host = [](void* to, cuda::Pointer from, size_t bytes, cuda::Stream stream) {
    return AddCopy(stream, to, reinterpret_cast<void*>(from), bytes), 0;
  };
  d.fill = [](cuda::Pointer to, unsigned word, size_t words, cuda::Stream stream) {
    return Add(stream, [=] { std::fill_n(reinterpret_cast<unsigned*>(to), words, word); }), 0;
  };
  d.host_allocate = [](void** made, size_t bytes, unsigned) {
    return *made = std::aligned_alloc(64, (bytes + 63) / 64 * 64), 0;
  };
  d.host_free = [](void* memory) { return std::free(memory), 0; };
  d.host_register = [](void*, size_t, unsigned) { return 0; };
  d.host_unregister = [](void*) { return 0; };
  d.host_address = [](cuda::Pointer* address, void* memory, unsigned) {
    return *address = reinterpret_cast<cuda::Pointer>(memory), 0;
  };
  d.memory_allocate = [](cuda::Pointer* made, size_t bytes) {
    return *made = reinterpret_cast<cuda::Pointer>(std::aligned_alloc(64, (bytes + 63) / 64 * 64)), 0;
  };
  d.memory_free = [](cuda::Pointer memory) {
    while (Advance()) continue;  // waits for kernels that use it
    return std::free(reinterpret_cast<void*>(memory)), 0;
  };
  d.module_load = [](cuda::Module* module, const void*) { return *module = nullptr, 0; };
  d.module_unload = [](cuda::Module) { return 0; };
  d.module_function = [](cuda::Function* function, cuda::Module, const char* name) {
    return *function = KernelNamed(name), *function == nullptr ? 500 : 0;
  };
  d.launch = [](cuda::Function function, unsigned x, unsigned y, unsigned, unsigned threads_x, unsigned threads_y,
                unsigned, unsigned, cuda::Stream stream, void** arguments, void**) {
    Add(stream, [=, kernel = Bound(function, arguments)] { Launch({x, y, 1}, {threads_x, threads_y, 1}, kernel); });
    return 0;
  };
  return d;
}

}  // namespace emulated
