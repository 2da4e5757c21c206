// The buffers, transfers and executions of the emulated CUDA plugin. As in XLA, memory is allocated when work is
// enqueued, and is free again at once: the order of the compute stream protects it.
#pragma once

#include "kernels.h"
#include "pool.h"
#include "streams.h"

struct PJRT_Buffer {
  emulated::TensorType type;
  // Owns a chunk of the pool, unless the buffer is a view.
  std::shared_ptr<char> memory;
  // Null for a view. Downloads wait only for this, and so not for what other streams write to the memory.
  emulated::Fence defined;
  std::vector<emulated::Fence> downloads;
  bool is_donated = false;
};

struct PJRT_LoadedExecutable {
  PJRT_Client* client;
  std::string module;
  std::shared_ptr<const emulated::Kernel> kernel;
  // Outside the pool. Null until the first execution.
  emulated::DeviceMemory::Allocation code;
};

namespace emulated {

inline void ThrowIfDonated(const PJRT_Buffer& buffer) {
  if (buffer.is_donated) throw PJRT_Error{PJRT_Error_Code_INVALID_ARGUMENT, "Buffer has been deleted or donated."};
}

// Methods throw PJRT_Error.
class Client {
 public:
  Client(size_t limit_bytes, bool preallocates) : pool(limit_bytes, preallocates) {}

  PJRT_Buffer* CreateUninitialized(const TensorType& type) {
    const std::shared_ptr<char> memory = Allocate(type.bytes());
    Gpu().Add(compute_, [address = memory.get(), bytes = type.bytes()] { Poison(address, bytes); });
    return new PJRT_Buffer{type, memory, Gpu().Record(compute_)};
  }

  PJRT_Buffer* Upload(const char* data, const TensorType& type) {
    const std::shared_ptr<char> memory = Allocate(type.bytes());
    const Stream stream = NewStream();
    // Executions that are enqueued may still use the memory for its previous owner.
    Gpu().AddWait(stream, Gpu().Record(compute_));
    Gpu().Add(stream, [address = memory.get(), staged = std::vector(data, data + type.bytes())] {
      std::ranges::copy(staged, address);
    });
    const Fence defined = Gpu().Record(stream);
    // The next owner of the memory must come after the copy, even if nothing reads it.
    Gpu().AddWait(compute_, defined);
    return new PJRT_Buffer{type, memory, defined};
  }

  static Fence Download(PJRT_Buffer& buffer, char* target) {
    ThrowIfDonated(buffer);
    const Stream stream = NewStream();
    Gpu().AddWait(stream, buffer.defined);
    Gpu().Add(stream,
              [=, memory = buffer.memory, bytes = buffer.type.bytes()] { std::copy_n(memory.get(), bytes, target); });
    std::erase_if(buffer.downloads, [](const Fence& download) { return download->is_reached.load(); });
    return buffer.downloads.emplace_back(Gpu().Record(stream));
  }

  std::vector<PJRT_Buffer*> Execute(PJRT_LoadedExecutable& executable, const std::vector<PJRT_Buffer*>& inputs) {
    const std::shared_ptr<const Kernel> kernel = executable.kernel;
    const Signature& signature = kernel->signature;
    CheckInputs(signature, inputs);
    if (executable.code == nullptr) Load(executable);

    std::vector<std::shared_ptr<char>> memories;
    for (size_t at = 0; at < signature.results.size(); at++) {
      const bool has_donor = signature.donors.contains(at);
      memories.push_back(has_donor ? inputs[signature.donors.at(at)]->memory : Allocate(signature.results[at].bytes()));
    }
    const std::shared_ptr<char> temp = Allocate(kernel->temp_bytes);

    std::vector<char*> parameters, results;
    for (const PJRT_Buffer* const input : inputs) parameters.push_back(input->memory.get());
    for (const std::shared_ptr<char>& memory : memories) results.push_back(memory.get());
    for (const auto& [result, parameter] : signature.donors) {
      PJRT_Buffer& donor = *inputs[parameter];
      for (const Fence& download : donor.downloads) Gpu().AddWait(compute_, download);
      donor.is_donated = true;
      donor.memory = nullptr;
    }
    const bool is_slow = ++executions_ % Setting("EMULATED_GPU_SLOW_EVERY", 1) == 0;
    if (is_slow) Occupy(std::chrono::milliseconds(Setting("EMULATED_GPU_EXECUTION_MS", 0)));
    Gpu().Add(compute_, [=, scratch = temp.get()] {
      Poison(scratch, kernel->temp_bytes);
      if (Setting("EMULATED_GPU_COMPUTES", 1) == 1) return kernel->Run(parameters, results);
      for (size_t at = 0; at < results.size(); at++) Zero(results[at], kernel->signature.results[at].bytes());
    });

    const Fence defined = Gpu().Record(compute_);
    std::vector<PJRT_Buffer*> outputs;
    for (size_t at = 0; at < memories.size(); at++)
      outputs.push_back(new PJRT_Buffer{signature.results[at], memories[at], defined});
    return outputs;
  }

  // Like XLA's autotuner, holds the operands of one op at a time between red zones, and two copies of its result. Other
  // modules may be autotuned meanwhile, and a failed allocation is not retried.
  void Autotune(std::string_view module) {
    constexpr size_t kRedZonesBytes = 16 * kMiB;
    const std::chrono::milliseconds duration(Setting("EMULATED_GPU_AUTOTUNING_MS", 10));
    if (duration.count() == 0) return;
    for (std::vector<TensorType>& tensors : ParseAutotunedOps(module)) {
      tensors.push_back(tensors.back());
      std::vector<std::shared_ptr<char>> held;
      for (const TensorType& tensor : tensors) {
        const size_t bytes = tensor.bytes() + kRedZonesBytes;
        if (held.emplace_back(pool.Allocate(bytes)) == nullptr) ThrowOutOfMemory(bytes);
      }
      std::this_thread::sleep_for(duration);
    }
  }

  Pool pool;
  void* const compute_handle = streams.Add(NewStream());

 private:
  static void CheckInputs(const Signature& signature, const std::vector<PJRT_Buffer*>& inputs) {
    const auto fail = [](const std::string& message) { throw PJRT_Error{PJRT_Error_Code_INVALID_ARGUMENT, message}; };
    if (inputs.size() != signature.parameters.size()) {
      fail("Execution supplied " + std::to_string(inputs.size()) + " buffers but compiled program expected " +
           std::to_string(signature.parameters.size()));
    }
    for (size_t at = 0; at < inputs.size(); at++) {
      ThrowIfDonated(*inputs[at]);
      if (inputs[at]->type.bytes() != signature.parameters[at].bytes())
        fail("Executable expected parameter " + std::to_string(at) + " of another size");
    }
    for (const auto& [result, parameter] : signature.donors) {
      if (std::ranges::count(inputs, inputs[parameter]) > 1)
        fail("Attempt to donate a buffer which is used by the same call to Execute()");
    }
  }

  // Holds up the compute stream, but neither a core nor the other streams.
  void Occupy(Clock::duration duration) {
    if (duration.count() == 0) return;
    const auto end = std::make_shared<Clock::time_point>();
    Gpu().Add(compute_, [=] { *end = Clock::now() + duration; });
    Gpu().Add(compute_, [] {}, [=] { return Clock::now() >= *end; });
  }

  static void Load(PJRT_LoadedExecutable& executable) {
    Gpu().LoadKernel();
    executable.code = Memory().Allocate(kMiB * Setting("EMULATED_GPU_EXECUTABLE_MIB", 2), "executable");
    if (executable.code != nullptr) return;
    throw PJRT_Error{PJRT_Error_Code_INTERNAL,
                     "Failed to load in-memory CUBIN: CUDA_ERROR_OUT_OF_MEMORY: out of memory"};
  }

  std::shared_ptr<char> Allocate(size_t bytes) {
    if (bytes == 0) return nullptr;
    if (const auto memory = pool.Allocate(bytes)) return memory;
    // XLA retries for ten seconds, in which downloads release their buffers.
    Gpu().Await(Gpu().Record(compute_));
    for (int attempt = 0; attempt < 20; attempt++) {
      if (const auto memory = pool.Allocate(bytes)) return memory;
      std::this_thread::sleep_for(std::chrono::milliseconds(10));
    }
    ThrowOutOfMemory(bytes);
  }

  [[noreturn]] static void ThrowOutOfMemory(size_t bytes) {
    throw PJRT_Error{PJRT_Error_Code_RESOURCE_EXHAUSTED,
                     "Out of memory while trying to allocate " + std::to_string(bytes) + " bytes."};
  }

  const Stream compute_ = streams.Get(compute_handle, "PJRT_Client_Create");
  std::atomic<size_t> executions_ = 0;
};

}  // namespace emulated
