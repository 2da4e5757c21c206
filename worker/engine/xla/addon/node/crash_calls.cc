// Implements reportCrashes of install/xla/addon-api.ts, which writes a native stack trace to the termination message.
// The signal handler allocates nothing, since the heap may be corrupt. Unwinding and symbol lookup may hang or crash in
// a signal handler. So the message is saved after each stack frame, and an alarm ends the process if the handler hangs.
#include <dlfcn.h>
#include <execinfo.h>
#include <fcntl.h>
#include <signal.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <charconv>

#include "node/call.h"

namespace hayate {
namespace {

constexpr std::pair<int, const char*> kSignals[] = {
    {SIGSEGV, "SIGSEGV"}, {SIGBUS, "SIGBUS"}, {SIGILL, "SIGILL"}, {SIGFPE, "SIGFPE"}, {SIGABRT, "SIGABRT"}};
constexpr unsigned kTimeoutSeconds = 2;

struct {
  const std::string *file, *rank;
  // v8::TryHandleWebAssemblyTrapPosix, or null.
  bool (*handle_wasm_trap)(int, siginfo_t*, void*);
  std::atomic<int> first_signal;
  // The pod's termination message. Kubernetes truncates it at 4 KiB.
  char json[4000];
  size_t size;
} crash;

void AppendJson(std::string_view json) { crash.size += json.copy(crash.json + crash.size, json.size()); }

// Appends text to the JSON termination message and to stderr. Once the message is full, text goes only to stderr.
void Print(std::string_view text) {
  [[maybe_unused]] const ssize_t written = write(STDERR_FILENO, text.data(), text.size());
  for (const char c : text) {
    if (crash.size + 4 > sizeof(crash.json)) return;
    const bool is_plain = c >= ' ' && c <= '~' && c != '"' && c != '\\';
    AppendJson(c == '\n' ? "\\n" : is_plain ? std::string_view(&c, 1) : "?");
  }
}

void PrintOffset(const void* address, const void* base) {
  char digits[16];
  const uintptr_t offset = reinterpret_cast<uintptr_t>(address) - reinterpret_cast<uintptr_t>(base);
  Print("0x");
  Print({digits, std::to_chars(digits, std::end(digits), offset, 16).ptr});
}

// Prints a stack frame: its library, its offset for addr2line, and its symbol name if the symbol is exported.
void PrintFrame(const void* address) {
  Dl_info found{};
  Print("\n  at ");
  if (dladdr(address, &found) != 0) {
    const std::string_view file = found.dli_fname;
    Print(file.substr(file.rfind('/') + 1));
    Print("+");
  }
  PrintOffset(address, found.dli_fbase);
  if (found.dli_sname == nullptr) return;
  Print(" ");
  Print(std::string_view(found.dli_sname).substr(0, 100));
}

void Save(int file) {
  AppendJson("\"}");
  [[maybe_unused]] const ssize_t written = pwrite(file, crash.json, crash.size, 0);
  crash.size -= 2;
}

// Writes the crash report. The stack trace starts after `trampoline`, which is the signal handler's return address.
void Report(int number, const void* trampoline) {
  const int file = open(crash.file->c_str(), O_WRONLY | O_CREAT | O_TRUNC, 0666);
  AppendJson(R"({"class":"killed","reason":"Crashed","rank":)");
  AppendJson(*crash.rank);
  AppendJson(R"(,"message":")");
  Print("crashed in native code with ");
  for (const auto& [signal, name] : kSignals) {
    if (signal == number) Print(name);
  }
  Print("; the pod's log may say why:");
  Save(file);
  void* frames[64];
  void** const end = frames + backtrace(frames, std::size(frames));
  for (void** frame = std::find(frames, end, trampoline) + 1; frame < end; frame++) {
    PrintFrame(*frame);
    Save(file);
  }
  Print("\n");
}

void OnCrash(int number, siginfo_t* info, void* context) {
  // An out-of-bounds access in WebAssembly also raises SIGSEGV. Let V8 turn that signal into a RuntimeError.
  if (number == SIGSEGV && crash.handle_wasm_trap != nullptr && crash.handle_wasm_trap(number, info, context)) return;
  // Several threads often crash together. Only the first thread writes a report, and later threads block here.
  if (int none = 0; !crash.first_signal.compare_exchange_strong(none, number)) {
    while (true) pause();
  }
  signal(SIGALRM, [](int) { _exit(128 + crash.first_signal); });
  alarm(kTimeoutSeconds);
  Report(number, __builtin_return_address(0));
  signal(number, SIG_DFL);
  raise(number);
  // raise() does not kill a process that is PID 1 in a container, so execution may continue here. If a hardware fault
  // caused the signal, simply return: the faulting instruction runs again and kills the process. If software sent the
  // signal, the signal will not recur, so exit explicitly.
  if (info->si_code <= 0) _exit(128 + number);
}

void ReportCrashes(const std::string& termination_log, int rank) {
  crash.file = new std::string(termination_log);
  crash.rank = new std::string(std::to_string(rank));
  crash.handle_wasm_trap = reinterpret_cast<decltype(crash.handle_wasm_trap)>(
      dlsym(RTLD_DEFAULT, "_ZN2v829TryHandleWebAssemblyTrapPosixEiP9siginfo_tPv"));
  // Call backtrace once now. Its first call allocates memory, which would be unsafe in the signal handler.
  void* frame;
  backtrace(&frame, 1);
  struct sigaction action{};
  action.sa_sigaction = OnCrash;
  action.sa_flags = SA_SIGINFO | SA_NODEFER | SA_ONSTACK;
  for (const auto& [number, name] : kSignals) sigaction(number, &action, nullptr);
}

}  // namespace

void AddCrashCalls(const Exports& exports) {
  exports.Add("reportCrashes", [](Call call) { ReportCrashes(call.text(0), call.integer(1)); });
}

}  // namespace hayate
