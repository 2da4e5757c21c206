#pragma once

#include <unistd.h>

#include <cstdlib>
#include <deque>
#include <mutex>
#include <string>
#include <vector>

namespace hayate {

// A setenv that is safe while other threads call getenv. Before glibc 2.41, setenv can free the `environ` array while
// getenv reads it. This function publishes a new array instead, and never frees the old arrays.
inline void SetEnvironment(const std::string& name, const std::string& value) {
  static std::mutex mutex;
  static auto& texts = *new std::deque<std::string>;
  static auto& arrays = *new std::deque<std::vector<char*>>;
  const std::lock_guard lock(mutex);
  if (const char* const current = getenv(name.c_str()); current != nullptr && current == value) return;
  const std::string prefix = name + "=";
  std::vector<char*>& entries = arrays.emplace_back();
  for (char** entry = environ; *entry != nullptr; entry++) {
    if (!std::string_view(*entry).starts_with(prefix)) entries.push_back(*entry);
  }
  entries.push_back(texts.emplace_back(prefix + value).data());
  entries.push_back(nullptr);
  __atomic_store_n(&environ, entries.data(), __ATOMIC_RELEASE);
}

}  // namespace hayate
