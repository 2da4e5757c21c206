// JavaScript bindings; see ../../../install/addon-api.ts. Contexts are opaque objects and tensors are integer ids.
// Worker threads may use the addon concurrently, each with its own contexts.
#include <cstring>

#include "node/call.h"

namespace hayate {
namespace {

const char* Version(const Call&) { return TF_Version(); }

// createContext(config: Uint8Array, threads)
Napi::Value CreateContext(const Call& call) {
  const Napi::Uint8Array config = call.bytes(0);
  ContextOptions options;
  options.config.assign(reinterpret_cast<const char*>(config.Data()), config.ByteLength());
  const int64_t threads = Integer(call[1]);
  if (threads < 1 || threads > 4096) ThrowInvalidArgument("the number of threads is out of range");
  options.threads = static_cast<int>(threads);
  return ContextValue(call.info.Env(), options);
}

void DestroyContext(const Call& call) { call.slot().reset(); }

// create(context, type, shape, data) → tensor
TensorId Create(const Call& call) {
  const auto type = static_cast<TF_DataType>(Integer(call[1]));
  const std::vector<int64_t> shape = Integers(call[2]);
  const Napi::Uint8Array data = call.bytes(3);
  return call.context().Create(type, shape, data.Data(), data.ByteLength());
}

// alias(context, tensor, shape) → tensor
TensorId Alias(const Call& call) { return call.context().Alias(call.tensor(1), Integers(call[2])); }

// Parses flattened (name, kind, value) triples. See ../../attributes.ts for the kinds.
std::vector<Attribute> Attributes(const Napi::Array& items) {
  if (items.Length() % 3 != 0) ThrowInvalidArgument("attributes must be (name, kind, value) triples");
  std::vector<Attribute> attributes;
  for (uint32_t at = 0; at < items.Length(); at += 3) {
    Attribute attribute{Text(items.Get(at)), {}};
    const std::string kind = Text(items.Get(at + 1));
    const Napi::Value given = items.Get(at + 2);
    if (kind == "i") {
      attribute.value = Integer(given);
    } else if (kind == "f") {
      attribute.value = static_cast<float>(Number(given));
    } else if (kind == "b") {
      attribute.value = Boolean(given);
    } else if (kind == "t") {
      attribute.value = TypeValue{static_cast<TF_DataType>(Integer(given))};
    } else if (kind == "s") {
      attribute.value = Text(given);
    } else if (kind == "I") {
      attribute.value = Integers(given);
    } else {
      ThrowInvalidArgument("there is no attribute kind " + kind);
    }
    attributes.push_back(std::move(attribute));
  }
  return attributes;
}

// execute(context, op, attributes, inputs, consumed: boolean[], outputs) → number[]
// Returns each output's id, dtype, index of the input whose buffer it reused (or -1), rank and dimensions.
std::vector<double> Execute(const Call& call) {
  const std::string op = Text(call[1]);
  const std::vector<Attribute> attributes = Attributes(call[2].As<Napi::Array>());
  const std::vector<int64_t> inputs = Integers(call[3]);
  std::vector<bool> consumed;
  const auto flags = call[4].As<Napi::Array>();
  for (uint32_t at = 0; at < flags.Length(); at++) consumed.push_back(Boolean(flags.Get(at)));
  consumed.resize(inputs.size(), false);
  const int64_t outputs = Integer(call[5]);
  if (outputs < 0 || outputs > (1 << 16)) ThrowInvalidArgument("the number of outputs is out of range");
  std::vector<double> numbers;
  for (const Output& output : call.context().Execute(op, attributes, inputs, consumed, static_cast<int>(outputs))) {
    numbers.push_back(static_cast<double>(output.id));
    numbers.push_back(output.type);
    numbers.push_back(output.forwarded);
    numbers.push_back(static_cast<double>(output.shape.size()));
    for (const int64_t size : output.shape) numbers.push_back(static_cast<double>(size));
  }
  return numbers;
}

void Delete(const Call& call) { call.context().Delete(call.tensor(1)); }

// read(context, tensor, into: TypedArray)
void Read(const Call& call) {
  const auto [start, bytes] = call.context().Memory(call.tensor(1));
  Napi::Uint8Array into = call.bytes(2);
  if (into.ByteLength() != bytes) {
    ThrowInvalidArgument(std::to_string(into.ByteLength()) + " bytes do not match the tensor size of " +
                         std::to_string(bytes));
  }
  if (bytes > 0) std::memcpy(into.Data(), start, bytes);
}

// send(context, tensor, first, into: Float32Array)
void Send(const Call& call) {
  auto into = call[3].As<Napi::Float32Array>();
  if (into.TypedArrayType() != napi_float32_array || call.context().Type(call.tensor(1)) != TF_FLOAT) {
    ThrowInvalidArgument("only floats can be sent");
  }
  const auto [start, bytes] = call.context().Memory(call.tensor(1));
  const int64_t first = Integer(call[2]);
  const size_t length = into.ElementLength();
  if (first < 0 || static_cast<size_t>(first) + length > bytes / sizeof(float)) {
    ThrowInvalidArgument(std::to_string(length) + " floats at offset " + std::to_string(first) + " are out of bounds");
  }
  if (length > 0) std::memcpy(into.Data(), start + first * sizeof(float), into.ByteLength());
}

size_t Bytes(const Call& call) { return call.context().Memory(call.tensor(1)).bytes; }

uintptr_t Address(const Call& call) { return reinterpret_cast<uintptr_t>(call.context().Memory(call.tensor(1)).start); }

size_t Count(const Call& call) { return call.context().Count(); }

Functions ContextFunctions() {
  return {
      Function<Version>("version"),
      Function<CreateContext>("createContext"),
      Function<DestroyContext>("destroyContext"),
      Function<Create>("create"),
      Function<Alias>("alias"),
      Function<Execute>("execute"),
      Function<Delete>("delete"),
      Function<Read>("read"),
      Function<Send>("send"),
      Function<Bytes>("bytes"),
      Function<Address>("address"),
      Function<Count>("count"),
  };
}

}  // namespace
}  // namespace hayate

extern "C" __attribute__((visibility("default"))) napi_value HayateEngine(napi_env env, napi_value exports) {
  using hayate::Functions;
  for (const Functions& part :
       {hayate::ContextFunctions(), hayate::KernelFunctions(), hayate::SmallConvolutionFunctions()}) {
    for (const auto& [name, make] : part) Napi::Object(env, exports).Set(name, make(env, name));
  }
  return exports;
}
