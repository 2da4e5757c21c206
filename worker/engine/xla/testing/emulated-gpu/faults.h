// The emulator's settings, the delays and faults that it injects, and how it rejects a misuse. emulator.ts describes
// the settings.
#pragma once

#include <atomic>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <mutex>
#include <random>
#include <string>
#include <thread>

namespace emulated {

using Clock = std::chrono::steady_clock;

inline constexpr size_t kMiB = size_t{1} << 20;

inline std::string TextSetting(const std::string& name, const std::string& otherwise = "") {
  const char* const text = std::getenv(name.c_str());
  return text == nullptr ? otherwise : text;
}

inline size_t Setting(const char* name, size_t otherwise) {
  const char* const text = std::getenv(name);
  return text == nullptr ? otherwise : std::stoull(text);
}

// Ends the process. On real hardware, the behavior would be undefined, and often go unnoticed.
[[noreturn]] inline void Reject(const std::string& misuse) {
  std::fprintf(stderr, "the emulated GPU rejects this: %s\n", misuse.c_str());
  std::abort();
}

// A number below `count`. The sequence depends on the seed, but the threads draw from it in any order.
inline size_t Draw(size_t count) {
  static std::mutex mutex;
  static std::mt19937 generator(Setting("EMULATED_GPU_SEED", 1));
  const std::lock_guard lock(mutex);
  return generator() % count;
}

// Puts one of `calls` callers to sleep, as a busy CPU would.
inline void DelayOneOf(size_t calls) {
  const size_t max_microseconds = 1000 * Setting("EMULATED_GPU_DELAY_MS", 0);
  if (max_microseconds == 0 || Draw(calls) != 0) return;
  std::this_thread::sleep_for(std::chrono::microseconds(Draw(max_microseconds)));
}

inline constexpr const char* kFaultText = "an illegal memory access was encountered";

// As on a real GPU, a fault of the context lasts until the process ends.
inline std::atomic<bool> has_faulted = false;

// Call this at the start of each API function that a fault affects. It records the call, and faults the context if the
// trigger file names the call.
inline bool HasFaultedBefore(const std::string& call) {
  static const std::string& log = *new std::string(TextSetting("EMULATED_GPU_CALLS"));
  static const std::string& trigger = *new std::string(TextSetting("EMULATED_GPU_FAULT_TRIGGER"));
  if (!log.empty()) std::ofstream(log, std::ios::app) << call + '\n';
  std::string named;
  if (!trigger.empty()) std::ifstream(trigger) >> named;
  if (named == call) has_faulted = true;
  return has_faulted;
}

}  // namespace emulated
