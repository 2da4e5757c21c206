#include "pjrt/plugin.h"

#include <cstring>
#include <map>
#include <memory>
#include <mutex>
#include <set>

#include "dynamic_library.h"
#include "failure.h"
#include "pjrt/stream_probe.h"

namespace hayate {
namespace {

PJRT_NamedValue ClientOption(const char* name, PJRT_NamedValue_Type type) {
  return {.struct_size = PJRT_NamedValue_STRUCT_SIZE,
          .name = name,
          .name_size = strlen(name),
          .type = type,
          .value_size = 1};
}

PJRT_NamedValue TextOption(const char* name, std::string_view text) {
  PJRT_NamedValue option = ClientOption(name, PJRT_NamedValue_kString);
  option.string_value = text.data();
  option.value_size = text.size();
  return option;
}

std::mutex plugins_mutex;

}  // namespace

const PJRT_Extension_Base* FindExtension(const PJRT_Api* api, PJRT_Extension_Type type) {
  const PJRT_Extension_Base* extension = api->extension_start;
  while (extension != nullptr && extension->type != type) extension = extension->next;
  return extension;
}

const PJRT_Api* LoadPjrtApi(const std::string& file, bool is_gpu) {
  const PJRT_Api* (*get_api)() = nullptr;
  DynamicLibrary(file, "the library").Find("GetPjrtApi", &get_api);
  const PJRT_Api* const api = get_api();
  const PJRT_Api_Version& version = api->pjrt_api_version;
  if (version.major_version != PJRT_API_MAJOR || version.minor_version < PJRT_API_MINOR) {
    const auto text = [](int major, int minor) { return std::to_string(major) + "." + std::to_string(minor); };
    throw Failure(Code::kFailedPrecondition,
                  "it implements PJRT API " + text(version.major_version, version.minor_version) + ", but " +
                      text(PJRT_API_MAJOR, PJRT_API_MINOR) + " or a later minor version is required");
  }
  if ((FindExtension(api, PJRT_Extension_Type_Gpu_Custom_Call) != nullptr) != is_gpu) {
    throw Failure(Code::kFailedPrecondition, is_gpu ? "it is not a GPU plugin" : "it is not a CPU plugin");
  }
  return api;
}

Plugin& Plugin::Open(const std::string& file, Pool pool) {
  static auto& opened = *new std::map<std::string, Plugin*>;
  const std::lock_guard lock(plugins_mutex);
  Plugin*& plugin = opened[file];
  if (plugin != nullptr) return *plugin;
  std::unique_ptr<Plugin> created(new Plugin(file, pool.memory_fraction > 0));
  created->CreateClient(pool);
  return *(plugin = created.release());
}

Plugin& Plugin::Describe(const std::string& file, const std::string& target_config) {
  static auto& described = *new std::map<std::pair<std::string, std::string>, Plugin*>;
  const std::lock_guard lock(plugins_mutex);
  Plugin*& plugin = described[{file, target_config}];
  if (plugin != nullptr) return *plugin;
  std::unique_ptr<Plugin> created(new Plugin(file, true));
  const PJRT_NamedValue options[] = {TextOption("target_config", target_config), TextOption("topology", "1x1x1")};
  created->topology =
      PJRT_CALL(*created, TopologyDescription_Create, .create_options = options, .num_options = std::size(options))
          .topology;
  return *(plugin = created.release());
}

Plugin::Plugin(const std::string& file, bool is_gpu) : is_gpu(is_gpu), api(LoadPjrtApi(file, is_gpu)) {
  static auto& initialized = *new std::set<const PJRT_Api*>;
  if (!initialized.contains(api)) PJRT_CALL(*this, Plugin_Initialize);
  initialized.insert(api);
}

void Plugin::CreateClient(Pool pool) {
  PJRT_NamedValue options[] = {ClientOption("preallocate", PJRT_NamedValue_kBool),
                               ClientOption("memory_fraction", PJRT_NamedValue_kFloat)};
  options[0].bool_value = pool.is_fixed;
  options[1].float_value = pool.memory_fraction;
  // The CPU plugin has four devices by default, and starts at least one thread for each, whatever PJRT_NPROC says.
  PJRT_NamedValue one_device = ClientOption("cpu_device_count", PJRT_NamedValue_kInt64);
  one_device.int64_value = 1;
  client = PJRT_CALL(*this, Client_Create, .create_options = is_gpu ? options : &one_device,
                     .num_options = is_gpu ? std::size(options) : 1)
               .client;
  device = PJRT_CALL(*this, Client_AddressableDevices, .client = client).addressable_devices[0];
  static auto& probed = *new std::set<const PJRT_Api*>;
  if (is_gpu && !probed.contains(api)) Check(RegisterStreamProbe(FindExtension(api, PJRT_Extension_Type_FFI)));
  probed.insert(api);
}

void Plugin::Check(PJRT_Error* error) const {
  if (error == nullptr) return;
  PJRT_Error_Message_Args message{.struct_size = PJRT_Error_Message_Args_STRUCT_SIZE, .error = error};
  api->PJRT_Error_Message(&message);
  const auto code = static_cast<Code>(PJRT_CALL(*this, Error_GetCode, .error = error).code);
  const Failure failure(code, std::string(message.message, message.message_size));
  PJRT_Error_Destroy_Args destroy{.struct_size = PJRT_Error_Destroy_Args_STRUCT_SIZE, .error = error};
  api->PJRT_Error_Destroy(&destroy);
  throw failure;
}

// Calls PJRT_Device_ClearMemoryStats by its offset in PJRT_Api, because the header in the CPU plugin's wheel is too old
// to declare it. The offset is stable, because PJRT_Api is append-only.
void Plugin::ClearMemoryStats() const {
  struct Args {
    size_t struct_size;
    PJRT_Extension_Base* extension_start;
    PJRT_Device* device;
  };
  constexpr size_t kOffsetBytes = 0x460;
  PJRT_Error* (*clear)(Args*) = nullptr;
  if (!is_gpu || api->struct_size < kOffsetBytes + sizeof(clear)) return;
  memcpy(&clear, reinterpret_cast<const char*>(api) + kOffsetBytes, sizeof(clear));
  try {
    if (clear != nullptr) Invoke(clear, Args{sizeof(Args), nullptr, device});
  } catch (const Failure&) {
    // Ignore the error, because not every allocator can clear its statistics.
  }
}

}  // namespace hayate
