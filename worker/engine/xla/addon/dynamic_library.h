#pragma once

#include <dlfcn.h>

#include <string>

#include "failure.h"

namespace hayate {

// A library that stays loaded until the process exits. Errors have the code FAILED_PRECONDITION. Their messages start
// with `what`, a description of the library.
class DynamicLibrary {
 public:
  DynamicLibrary(const std::string& file, const std::string& what)
      : library_(dlopen(file.c_str(), RTLD_NOW | RTLD_LOCAL)), what_(what) {
    if (library_ == nullptr) throw Failure(Code::kFailedPrecondition, what + " cannot be loaded: " + dlerror());
  }

  template <typename F>
  void Find(const char* name, F* function) const {
    *function = reinterpret_cast<F>(dlsym(library_, name));
    if (*function == nullptr) throw Failure(Code::kFailedPrecondition, what_ + " lacks " + name);
  }

 private:
  void* const library_;
  const std::string what_;
};

}  // namespace hayate
