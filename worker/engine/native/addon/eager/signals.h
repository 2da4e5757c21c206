// Blocks signals while ops run. oneDNN's AVX2 and AVX-512 matmuls store data below the stack pointer, where the kernel
// places signal handler frames (a profiler's, for example). A signal would corrupt results and memory.
#pragma once

#include <pthread.h>
#include <signal.h>

namespace hayate {

// Scope guard that blocks signals on this thread. Threads started within the scope inherit the mask.
class ScopedSignalBlock {
 public:
  ScopedSignalBlock() {
    sigset_t all;
    sigfillset(&all);
    // Synchronous faults must not be blocked.
    for (const int fault : {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGABRT, SIGSYS}) sigdelset(&all, fault);
    pthread_sigmask(SIG_BLOCK, &all, &before_);
  }
  ~ScopedSignalBlock() { pthread_sigmask(SIG_SETMASK, &before_, nullptr); }
  ScopedSignalBlock(const ScopedSignalBlock&) = delete;
  ScopedSignalBlock& operator=(const ScopedSignalBlock&) = delete;

 private:
  sigset_t before_;
};

}  // namespace hayate
