// The buffers, executables and transfers of one engine. JavaScript refers to them by ids that are never reused, so a
// use after free is an error rather than a crash.
#pragma once

#include <deque>
#include <span>
#include <unordered_map>
#include <vector>

#include "exit_guard.h"
#include "pjrt/event.h"
#include "pjrt/executable.h"
#include "pjrt/plugin.h"

namespace hayate {

using Id = int64_t;

struct BufferType {
  PJRT_Buffer_Type element;
  std::vector<int64_t> shape;
};

// A client must be used by only one thread.
class Client {
 public:
  explicit Client(Plugin& plugin) : plugin(plugin) {}
  // Waits for executions and transfers, but not for compilations.
  ~Client();

  Id StartCompile(std::string text, std::string options);
  bool IsCompiled(Id compilation);
  // Blocks until the compilation ends. Afterwards, the id `compilation` refers to the compiled executable.
  void FinishCompile(Id compilation);
  Id Deserialize(std::string_view bytes);
  const Executable& executable(Id id);
  void Unload(Id executable);
  // Returns the id of the first output. The outputs have consecutive ids.
  Id Execute(Id executable, std::span<const double> parameters);
  // Waits for all executions, but does not report their errors. The error of a failed execution is reported when an
  // output of that execution is downloaded.
  void Synchronize();

  Id Upload(const void* data, const BufferType& type);
  // Allocates an uninitialized buffer from XLA's memory pool.
  Id Allocate(int64_t bytes);
  // Wraps device memory that the caller owns.
  Id View(void* address, const BufferType& type);
  // `target` must stay valid until Wait has returned or the client is destroyed.
  Id Download(Id buffer, std::span<char> target);
  // Returns a transfer that copies nothing, and arrives once the buffer is computed.
  Id Readiness(Id buffer);
  bool Arrived(Id transfer);
  void Wait(Id transfer);
  // Waits until the buffer is computed. If the execution that computes the buffer failed, throws its error.
  void AwaitReady(Id buffer);
  void Destroy(Id buffer);
  void* Address(Id buffer);
  // Waits for all executions, and returns a part of a CPU buffer's memory.
  std::span<char> HostRange(Id buffer, size_t offset, size_t bytes);

  PJRT_Device_MemoryStats_Args MemoryStats() const;
  // Page-locks host memory, which must outlive the client. Transfers then bypass XLA's staging buffers.
  void Pin(std::span<char> memory);

  Plugin& plugin;

 private:
  Id Adopt(PJRT_Buffer* buffer);

  const ExitGuard exit_guard_;
  Id next_id_ = 1;
  std::unordered_map<Id, Executable::Future> compilations_;
  std::unordered_map<Id, std::unique_ptr<Executable>> executables_;
  std::unordered_map<Id, PJRT_Buffer*> buffers_;
  std::unordered_map<Id, Event> transfers_;
  std::vector<void*> pinned_;
  // The completion events of the executions in flight. Used only on a CPU. A CPU has no stream to wait on, so
  // Synchronize waits for these events instead.
  std::deque<Event> executions_;
};

}  // namespace hayate
