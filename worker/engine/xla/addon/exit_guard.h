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

  // Call this on a thread that may call exit(). Exit handlers run in reverse order, and this handler must run before
  // those of XLA, which a running compilation keeps adding. So the handler is installed again at the last moment, by a
  // thread-local destructor: exit() runs those just before the handlers.
  static void InstallHandler() {
    on_exit(ExitIfBusy, nullptr);
    thread_local const LastInstallation last_installation;
  }

 private:
  struct LastInstallation {
    ~LastInstallation() { on_exit(ExitIfBusy, nullptr); }
  };

  static void ExitIfBusy(int status, void*) {
    if (count_ == 0) return;
    fflush(stdout);
    _exit(status);
  }

  static inline std::atomic<int> count_{0};
};

}  // namespace hayate
