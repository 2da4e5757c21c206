#pragma once

#include <future>
#include <memory>
#include <string>
#include <string_view>

#include "pjrt/plugin.h"

namespace hayate {

class Executable {
 public:
  using Future = std::future<std::unique_ptr<Executable>>;

  // Compiles StableHLO on a detached thread. `options` is a serialized CompileOptionsProto.
  static Future Compile(const Plugin& plugin, std::string text, std::string options);
  // Like Compile, but without a GPU. Returns only the size of the executable's scratch memory.
  static std::future<int64_t> CompileDeviceless(const Plugin& plugin, std::string text, std::string options);
  static std::unique_ptr<Executable> Deserialize(const Plugin& plugin, std::string_view bytes);

  Executable(const Plugin& plugin, PJRT_LoadedExecutable* loaded);
  ~Executable();
  Executable(const Executable&) = delete;
  Executable& operator=(const Executable&) = delete;

  PJRT_LoadedExecutable* loaded() const { return loaded_; }
  size_t outputs() const { return outputs_; }
  int64_t TempBytes() const;
  std::string Serialize() const;

 private:
  const Plugin& plugin_;
  PJRT_LoadedExecutable* const loaded_;
  PJRT_Executable* const executable_;
  const size_t outputs_;
};

}  // namespace hayate
