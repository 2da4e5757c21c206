// Bindings for the custom kernels.
#include <array>
#include <cmath>
#include <cstring>

#include "node/kernel_arguments.h"
#include "host/optimizer.h"
#include "eager/handles.h"

namespace hayate {
namespace {

// Field offsets in an update request.
enum UpdateField { kKind, kSum, kLength, kInto, kVariable, kRule = kVariable + 4 };
constexpr size_t kUpdateFields = kRule + sizeof(UpdateRule) / sizeof(double);

// Reads an integer field and checks its range.
int64_t ToInteger(const double* fields, size_t at, int64_t min_value, int64_t max_value) {
  const double number = fields[at];
  if (!(number >= static_cast<double>(min_value) && number <= static_cast<double>(max_value)) ||
      number != std::floor(number)) {
    ThrowInvalidArgument("field " + std::to_string(at) + " of the update is out of range");
  }
  return static_cast<int64_t>(number);
}

// update(context, request: Float64Array, gradient?: Float32Array) → false for a non-finite gradient
// Request fields: kind, gradient tensor (0 selects the Float32Array), gradient offset, length, variable offset,
// variable, three slots, then the fields of UpdateRule.
bool UpdateVariable(const Call& call) {
  constexpr int64_t max_value = int64_t{1} << 53;
  const auto request = call[1].As<Napi::Float64Array>();
  if (request.TypedArrayType() != napi_float64_array || request.ElementLength() != kUpdateFields) {
    ThrowInvalidArgument("invalid update request");
  }
  const double* const fields = request.Data();
  Context& context = call.context();
  const auto kind = static_cast<UpdateKind>(ToInteger(fields, kKind, kAverage, kLambNorms));
  UpdateRule rule;
  std::memcpy(&rule, fields + kRule, sizeof rule);
  const auto length = static_cast<size_t>(ToInteger(fields, kLength, 0, max_value));
  const TensorId tensor = ToInteger(fields, kSum, 0, max_value);
  Updated memory{};
  if (tensor == 0) {
    const auto sum = call[2].As<Napi::Float32Array>();
    if (sum.TypedArrayType() != napi_float32_array || sum.ElementLength() != length) {
      ThrowInvalidArgument("the gradient must be a Float32Array of the requested length");
    }
    memory.sum = sum.Data();
  } else {
    memory.sum = Floats(context, tensor, length);
  }
  const auto into = static_cast<size_t>(ToInteger(fields, kInto, 0, max_value));
  const std::array<float**, 4> floats{&memory.variable, &memory.first, &memory.second, &memory.third};
  for (size_t at = 0; at <= SlotsOf(kind, rule); at++) {
    const TensorId id = ToInteger(fields, kVariable + at, 1, max_value);
    if (id == tensor) ThrowInvalidArgument("a variable cannot be its own gradient");
    const size_t total_elements = context.Memory(id).bytes / sizeof(float);
    if (into > total_elements || length > total_elements - into)
      ThrowInvalidArgument("a variable or a slot is too short");
    *floats[at] = Floats(context, id, total_elements) + into;
    for (size_t other = 0; other < at; other++) {
      if (fields[kVariable + other] == fields[kVariable + at])
        ThrowInvalidArgument("variable and slots must be different tensors");
    }
  }
  return Update(kind, rule, memory, length, context.norms());
}

// maxPool(context, image, window, size of the result: [height, width]) → tensor
TensorId MaxPooling(const Call& call) {
  Context& context = call.context();
  const std::vector<int64_t> in = context.Shape(call.tensor(1));
  const std::vector<int64_t> size = SizeOf(call, 3);
  if (in.size() != 4) ThrowInvalidArgument("the images do not match");
  const std::vector<int64_t> out = {in[0], size[0], size[1], in[3]};
  const Window window = WindowOf(call, 2, in, out);
  const float* image = Floats(context, call.tensor(1), ElementsOf(in));
  Result result(context, out);
  MaxPool(window, image, result.numbers(), context.threads());
  return result.Release();
}

// maxPoolGrad(context, image, dy, window: [filter height, width, stride height, width, top, left], floor) → tensor
TensorId MaxPoolGradient(const Call& call) {
  Context& context = call.context();
  const std::vector<int64_t> in = context.Shape(call.tensor(1));
  const std::vector<int64_t> out = context.Shape(call.tensor(2));
  if (out.size() != 4 || in.size() != 4 || in[3] != out[3]) ThrowInvalidArgument("the images do not match");
  const Window window = WindowOf(call, 3, in, out);
  const double floor = Number(call[4]);
  const float* image = Floats(context, call.tensor(1), ElementsOf(in));
  const float* dy = Floats(context, call.tensor(2), ElementsOf(out));
  Result result(context, in);
  MaxPoolGrad(window, image, dy, result.numbers(), static_cast<float>(floor), context.threads());
  return result.Release();
}

}  // namespace

Functions KernelFunctions() {
  return {
      Function<UpdateVariable>("update"),
      Function<MaxPooling>("maxPool"),
      Function<MaxPoolGradient>("maxPoolGrad"),
  };
}

}  // namespace hayate
