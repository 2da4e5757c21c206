#include "node/call.h"

#include <cmath>

namespace hayate {
namespace {

constexpr napi_type_tag kContextTag = {0x6861796174652d65, 0x6e67696e652d6378};

const char* NameOf(TF_Code code) {
  switch (code) {
    case TF_INVALID_ARGUMENT:
      return "INVALID_ARGUMENT";
    case TF_NOT_FOUND:
      return "NOT_FOUND";
    case TF_RESOURCE_EXHAUSTED:
      return "RESOURCE_EXHAUSTED";
    case TF_UNIMPLEMENTED:
      return "UNIMPLEMENTED";
    case TF_FAILED_PRECONDITION:
      return "FAILED_PRECONDITION";
    case TF_OUT_OF_RANGE:
      return "OUT_OF_RANGE";
    case TF_INTERNAL:
      return "INTERNAL";
    default:
      return "TENSORFLOW";
  }
}

}  // namespace

int64_t ToInteger(double number) {
  if (!(std::fabs(number) <= 9007199254740991.0) || number != std::floor(number))
    ThrowInvalidArgument("expected an integer");
  return static_cast<int64_t>(number);
}

std::vector<int64_t> Integers(Napi::Value value) {
  const auto list = value.As<Napi::Array>();
  std::vector<int64_t> numbers;
  for (uint32_t at = 0; at < list.Length(); at++) numbers.push_back(Integer(list.Get(at)));
  return numbers;
}

Slot& Call::slot() const {
  const auto external = (*this)[0].As<Napi::External<Slot>>();
  if (!external.IsExternal() || !external.CheckTypeTag(&kContextTag))
    ThrowInvalidArgument("the first argument must be a context");
  return *external.Data();
}

Context& Call::context() const {
  Slot& held = slot();
  if (held == nullptr) ThrowInvalidArgument("the context was destroyed");
  return *held;
}

Napi::Value ContextValue(Napi::Env env, const ContextOptions& options) {
  auto slot = std::make_unique<Slot>(std::make_unique<Context>(options));
  const auto external = Napi::External<Slot>::New(env, slot.get(), [](Napi::Env, Slot* held) { delete held; });
  slot.release();
  external.TypeTag(&kContextTag);
  return external;
}

Napi::Error ErrorOf(Napi::Env env, TF_Code code, const std::string& message, const std::string& op) {
  const Napi::Error error = Napi::Error::New(env, message);
  error.Value().Set("code", NameOf(code));
  error.Value().Set("op", op);
  return error;
}

}  // namespace hayate
