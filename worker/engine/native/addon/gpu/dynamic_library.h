// Loads libraries at run time.
#pragma once

#include <dlfcn.h>

#include <string>
#include <vector>

#include "failure.h"

namespace hayate {

// `what` names the library in error messages.
class DynamicLibrary {
 public:
  // Loads the first of `names` that exists. Throws Failure FAILED_PRECONDITION if none does.
  DynamicLibrary(const std::vector<const char*>& names, const char* what) : what_(what) {
    for (const char* const name : names) {
      library_ = dlopen(name, RTLD_NOW | RTLD_GLOBAL);
      if (library_ != nullptr) return;
    }
    throw Failure(TF_FAILED_PRECONDITION, std::string(what) + " cannot be loaded: " + dlerror());
  }

  // Sets `function` to null if the symbol is missing.
  template <typename F>
  void FindOptional(const char* name, F* function) const {
    *function = reinterpret_cast<F>(dlsym(library_, name));
  }
  template <typename F>
  void Find(const char* name, F* function) const {
    FindOptional(name, function);
    if (*function == nullptr) throw Failure(TF_FAILED_PRECONDITION, std::string(what_) + " lacks " + name);
  }

 private:
  void* library_ = nullptr;
  const char* const what_;
};

}  // namespace hayate
