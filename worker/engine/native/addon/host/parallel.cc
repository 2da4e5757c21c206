// Thread pool for the custom CPU kernels. Threads start on demand and run until the process exits.
#include "host/parallel.h"

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <mutex>
#include <thread>

#include "eager/signals.h"

namespace hayate {
namespace {

// How long an idle thread spins before sleeping. The next kernel usually arrives sooner, and a wakeup can cost as much
// as a kernel.
constexpr std::chrono::microseconds kSpinTime(100);

inline void Pause() {
#if defined(__x86_64__)
  __builtin_ia32_pause();
#endif
}

// Spins until `found` returns true or kSpinTime elapses.
template <typename Found>
bool SpinUntil(const Found& found) {
  const auto end = std::chrono::steady_clock::now() + kSpinTime;
  do {
    for (int i = 0; i < 50; i++) {
      if (found()) return true;
      Pause();
    }
  } while (std::chrono::steady_clock::now() < end);
  return false;
}

class Pool {
 public:
  void Run(int parts, const std::function<void(int)>& body) {
    const std::unique_lock<std::mutex> use(used_, std::try_to_lock);
    if (!use.owns_lock()) {  // the pool is busy with another caller
      for (int part = 0; part < parts; part++) body(part);
      return;
    }
    {
      const std::lock_guard<std::mutex> lock(mutex_);
      Grow(parts - 1);
      body_ = &body;
      left_ = parts;
      open_ = parts;
    }
    // Spinning threads need no wakeup.
    for (int woken = spinning_; woken < parts - 1; woken++) work_.notify_one();
    Work();
    if (SpinUntil([this] { return left_ == 0; })) return;
    std::unique_lock<std::mutex> lock(mutex_);
    done_.wait(lock, [this] { return left_ == 0; });
  }

 private:
  void Grow(int threads) {
    if (threads_ >= threads) return;
    const ScopedSignalBlock held;
    for (; threads_ < threads; threads_++) std::thread([this] { Serve(); }).detach();
  }

  // Runs parts until all have been claimed.
  void Work() {
    for (;;) {
      std::unique_lock<std::mutex> lock(mutex_);
      if (open_ == 0) return;
      const int part = --open_;
      const std::function<void(int)>& body = *body_;
      lock.unlock();
      body(part);
      if (--left_ > 0) continue;
      lock.lock();
      done_.notify_all();
    }
  }

  void Serve() {
    for (;;) {
      Work();
      spinning_++;
      const bool found = SpinUntil([this] { return open_ > 0; });
      spinning_--;
      if (found) continue;
      std::unique_lock<std::mutex> lock(mutex_);
      work_.wait(lock, [this] { return open_ > 0; });
    }
  }

  std::mutex used_;
  // Guards body_, and changes of open_.
  std::mutex mutex_;
  std::condition_variable work_;
  std::condition_variable done_;
  const std::function<void(int)>* body_ = nullptr;
  int threads_ = 0;
  // Counts of unclaimed and of unfinished parts.
  std::atomic<int> open_{0}, left_{0};
  std::atomic<int> spinning_{0};
};

}  // namespace

void InParallel(int parts, const std::function<void(int)>& body) {
  if (parts <= 1) {
    if (parts == 1) body(0);
    return;
  }
  static Pool* const pool = new Pool;  // leaked on purpose: its threads run until the process exits
  pool->Run(parts, body);
}

}  // namespace hayate
