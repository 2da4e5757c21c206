// node-addon-api helpers. Invalid arguments throw Failure or Napi::Error, and both become JavaScript errors.
#pragma once

#include <napi.h>

#include <memory>
#include <new>
#include <string>
#include <type_traits>
#include <utility>
#include <vector>

#include "eager/context.h"
#include "failure.h"

namespace hayate {

// Payload of a JavaScript context object. Empty after destroyContext.
using Slot = std::unique_ptr<Context>;

// Throws Failure unless `number` is a safe integer.
int64_t ToInteger(double number);
inline double Number(Napi::Value value) { return value.As<Napi::Number>().DoubleValue(); }
inline int64_t Integer(Napi::Value value) { return ToInteger(Number(value)); }
inline bool Boolean(Napi::Value value) { return value.As<Napi::Boolean>().Value(); }
inline std::string Text(Napi::Value value) { return value.As<Napi::String>().Utf8Value(); }
std::vector<int64_t> Integers(Napi::Value value);

struct Call {
  const Napi::CallbackInfo& info;

  // Undefined if the argument is missing.
  Napi::Value operator[](size_t at) const { return info[at]; }
  // The first argument, which must be a context.
  Slot& slot() const;
  Context& context() const;
  TensorId tensor(size_t at) const { return Integer((*this)[at]); }
  // Any typed array, possibly backed by a SharedArrayBuffer.
  Napi::Uint8Array bytes(size_t at) const { return (*this)[at].As<Napi::Uint8Array>(); }
};

// Creates a context and wraps it in a JavaScript object.
Napi::Value ContextValue(Napi::Env env, const ContextOptions& options);

// Creates a JavaScript error with `code` and `op` properties.
Napi::Error ErrorOf(Napi::Env env, TF_Code code, const std::string& message, const std::string& op = "");

template <typename T>
Napi::Value ValueOf(Napi::Env env, const T& value) {
  return Napi::Value::From(env, value);
}
template <typename T>
Napi::Value ValueOf(Napi::Env env, const std::vector<T>& values) {
  const Napi::Array list = Napi::Array::New(env, values.size());
  for (size_t at = 0; at < values.size(); at++) list.Set(static_cast<uint32_t>(at), values[at]);
  return list;
}

// Calls Body and converts its result or exception for JavaScript.
template <auto Body>
Napi::Value Guarded(const Napi::CallbackInfo& info) {
  const Napi::Env env = info.Env();
  try {
    if constexpr (std::is_void_v<decltype(Body(Call{info}))>) {
      Body(Call{info});
      return env.Undefined();
    } else {
      return ValueOf(env, Body(Call{info}));
    }
  } catch (const Failure& failure) {
    throw ErrorOf(env, failure.code, failure.what(), failure.op);
  } catch (const Napi::Error& error) {
    throw ErrorOf(env, TF_INVALID_ARGUMENT, error.Message());
  } catch (const std::bad_alloc&) {
    throw ErrorOf(env, TF_RESOURCE_EXHAUSTED, "no memory left");
  } catch (const std::exception& error) {
    throw ErrorOf(env, TF_INTERNAL, error.what());
  }
}

// Function factories by JavaScript name.
using Functions = std::vector<std::pair<const char*, Napi::Function (*)(Napi::Env, const char*)>>;

template <auto Body>
Functions::value_type Function(const char* name) {
  return {name, [](Napi::Env env, const char* name) { return Napi::Function::New<Guarded<Body>>(env, name); }};
}

// The exports of each binding file.
Functions KernelFunctions();
Functions SmallConvolutionFunctions();

}  // namespace hayate
