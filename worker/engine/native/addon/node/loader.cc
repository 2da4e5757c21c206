// The module that Node loads. It loads TensorFlow's libraries, then the engine. TensorFlow prints startup banners to
// stderr that cannot be disabled, so this file filters them out of the worker's log.
#include <dlfcn.h>
#include <fcntl.h>
#include <node_api.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <string>

namespace {

constexpr int kErrors = 2;  // absl::LogSeverityAtLeast::kError

// Captures stderr. The destructor replays it without the startup banners.
class CapturedStderr {
 public:
  CapturedStderr() : real_(fcntl(STDERR_FILENO, F_DUPFD_CLOEXEC, 3)), held_(memfd_create("stderr", MFD_CLOEXEC)) {
    if (real_ >= 0 && held_ >= 0) dup2(held_, STDERR_FILENO);
  }

  ~CapturedStderr() {
    if (real_ >= 0 && held_ >= 0) {
      dup2(real_, STDERR_FILENO);
      Replay();
    }
    if (held_ >= 0) close(held_);
    if (real_ >= 0) close(real_);
  }

 private:
  void Replay() const {
    std::string text(static_cast<size_t>(lseek(held_, 0, SEEK_CUR)), '\0');
    if (pread(held_, text.data(), text.size(), 0) != static_cast<ssize_t>(text.size())) return;
    for (size_t at = 0; at < text.size();) {
      const size_t end = std::min(text.find('\n', at), text.size() - 1) + 1;
      const std::string line = text.substr(at, end - at);
      at = end;
      const bool greeting = line.find("absl::InitializeLog()") != std::string::npos ||
                            line.find("oneDNN custom operations are on") != std::string::npos;
      if (!greeting && write(STDERR_FILENO, line.data(), line.size()) < 0) return;
    }
  }

  const int real_;
  const int held_;
};

void StartTensorFlow() {
  setenv("TF_CPP_MIN_LOG_LEVEL", "2", 0);
  // On some processors TensorFlow does not use oneDNN by default, and convolutions take several times as long.
  setenv("TF_ENABLE_ONEDNN_OPTS", "1", 0);
  // Give each context its own thread pool. By default, all share the first context's pool.
  setenv("TF_OVERRIDE_GLOBAL_THREADPOOL", "1", 0);
  const CapturedStderr held;
  void* const framework = dlopen("libtensorflow_framework.so.2", RTLD_NOW | RTLD_LOCAL);
  if (framework == nullptr) return;  // loading the engine will fail too and report the error
  // The mangled name of absl::SetMinLogLevel in TensorFlow 2.21.
  void* const set_level = dlsym(framework, "_ZN4absl12lts_2025081414SetMinLogLevelENS0_18LogSeverityAtLeastE");
  if (set_level != nullptr) reinterpret_cast<void (*)(int)>(set_level)(kErrors);
}

}  // namespace

NAPI_MODULE_INIT() {
  StartTensorFlow();
  Dl_info self{};
  dladdr(reinterpret_cast<void*>(&napi_register_module_v1), &self);
  const std::string file = self.dli_fname;
  const std::string engine = file.substr(0, file.rfind('/') + 1) + "engine.so";
  void* const library = dlopen(engine.c_str(), RTLD_NOW | RTLD_LOCAL);
  const auto start =
      library == nullptr ? nullptr : reinterpret_cast<napi_addon_register_func>(dlsym(library, "HayateEngine"));
  if (start == nullptr) {
    napi_throw_error(env, "NOT_FOUND", dlerror());
    return nullptr;
  }
  return start(env, exports);
}
