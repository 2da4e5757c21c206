// exit() runs the static destructors of LLVM and CUDA, which crashes threads that are still compiling or executing.
// A compilation cannot be cancelled and may take minutes, so the process skips those destructors instead of waiting.
#pragma once

#include <unistd.h>

#include <atomic>
#include <cstdio>
#include <cstdlib>

namespace hayate {

// While an ExitGuard exists, exit() skips static destructors. Hold a guard while XLA's threads may be working.
class ExitGuard {
 public:
  ExitGuard() { count_++; }
  ~ExitGuard() { count_--; }
  ExitGuard(const ExitGuard&) = delete;
  ExitGuard& operator=(const ExitGuard&) = delete;

  // Call this as late as possible. Exit handlers run in reverse order, and this handler must run before XLA's handlers.
  static void InstallHandler() { on_exit(ExitIfBusy, nullptr); }

 private:
  static void ExitIfBusy(int status, void*) {
    if (count_ == 0) return;
    fflush(stdout);
    _exit(status);
  }

  static inline std::atomic<int> count_{0};
};

}  // namespace hayate
