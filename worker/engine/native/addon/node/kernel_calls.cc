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
enum UpdateField { kKind, kTag, kSum, kFirst, kLength, kInto, kVariable, kRule = kVariable + 4 };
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

// update(context, request: Float64Array, gradient?: Float32Array) → boolean; see Device::Update
// Request fields: kind, tag, gradient tensor (0 selects the Float32Array), gradient offset, length, variable offset,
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
  const float* host_sum = nullptr;
  if (tensor == 0) {
    const auto sum = call[2].As<Napi::Float32Array>();
    if (sum.TypedArrayType() != napi_float32_array || sum.ElementLength() != length) {
      ThrowInvalidArgument("the gradient must be a Float32Array of the requested length");
    }
    host_sum = sum.Data();
  } else {
    const size_t total_elements = context.Memory(tensor).bytes / sizeof(float);
    const auto first = static_cast<size_t>(ToInteger(fields, kFirst, 0, max_value));
    if (first > total_elements || length > total_elements - first)
      ThrowInvalidArgument("the gradient tensor is too short");
    memory.sum = Floats(context, tensor, total_elements) + first;
  }
  const auto into = static_cast<size_t>(ToInteger(fields, kInto, 0, max_value));
  bool is_part = false;
  const std::array<float**, 4> floats{&memory.variable, &memory.first, &memory.second, &memory.third};
  for (size_t at = 0; at <= SlotsOf(kind, rule); at++) {
    const TensorId id = ToInteger(fields, kVariable + at, 1, max_value);
    if (id == tensor) ThrowInvalidArgument("a variable cannot be its own gradient");
    const size_t total_elements = context.Memory(id).bytes / sizeof(float);
    if (into > total_elements || length > total_elements - into)
      ThrowInvalidArgument("a variable or a slot is too short");
    *floats[at] = Floats(context, id, total_elements) + into;
    is_part = is_part || length < total_elements;
    for (size_t other = 0; other < at; other++) {
      if (fields[kVariable + other] == fields[kVariable + at])
        ThrowInvalidArgument("variable and slots must be different tensors");
    }
  }
  Device& device = context.device();
  // Conflicts between deferred updates are detected by start address only, so flush before updating a slice.
  if (is_part) device.Flush();
  const int tag = static_cast<int>(ToInteger(fields, kTag, 0, INT32_MAX));
  return device.Update(kind, rule, memory, host_sum, length, tag);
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
  context.device().MaxPool(window, image, result.numbers());
  return result.Release();
}

// Parses arguments `at` and `at` + 1 as logits and labels.
struct Classified {
  const float* logits;
  const int32_t* labels;  // null if they are on the host
  int64_t rows, classes;

  Classified(const Call& call, size_t at) {
    const Context& context = call.context();
    const std::vector<int64_t> shape = context.Shape(call.tensor(at));
    if (shape.size() != 2 || shape[0] < 1 || shape[1] < 1 || shape[1] >= INT32_MAX)
      ThrowInvalidArgument("logits must be [rows, classes]");
    rows = shape[0], classes = shape[1];
    logits = Floats(call.context(), call.tensor(at), ElementsOf(shape));
    if (context.Type(call.tensor(at + 1)) != TF_INT32 || context.Shape(call.tensor(at + 1)) != std::vector{rows}) {
      ThrowInvalidArgument("labels must be int32 with shape [rows]");
    }
    const bool is_here = context.IsOnDevice(call.tensor(at + 1));
    labels = is_here ? reinterpret_cast<const int32_t*>(context.Memory(call.tensor(at + 1)).start) : nullptr;
  }
};

// crossEntropy(context, logits, labels) → loss, or 0 if the labels are on the host
TensorId CrossEntropy(const Call& call) {
  const Classified c(call, 1);
  if (c.labels == nullptr) return 0;
  Result result(call.context(), {});
  call.context().device().CrossEntropy(c.logits, c.labels, c.rows, c.classes, result.numbers());
  return result.Release();
}

// crossEntropyGrad(context, dy, logits, labels) → gradient of the logits, or 0 if the labels are on the host
TensorId CrossEntropyGradient(const Call& call) {
  const float* dy = Floats(call.context(), call.tensor(1), 1);
  const Classified c(call, 2);
  if (c.labels == nullptr) return 0;
  Result result(call.context(), {c.rows, c.classes});
  call.context().device().CrossEntropyGrad(dy, c.logits, c.labels, c.rows, c.classes, result.numbers());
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
  context.device().MaxPoolGrad(window, image, dy, result.numbers(), static_cast<float>(floor));
  return result.Release();
}

// Views a shape as [outer, channels, inner], with `axis` as the channels.
struct Planes {
  int64_t outer = 1, channels = 0, inner = 1;
  Planes(const std::vector<int64_t>& shape, int64_t axis) {
    if (axis < 0 || axis >= static_cast<int64_t>(shape.size())) ThrowInvalidArgument("the tensor has no such axis");
    channels = shape[axis];
    for (int64_t at = 0; at < axis; at++) outer *= shape[at];
    for (size_t at = axis + 1; at < shape.size(); at++) inner *= shape[at];
  }
};

// multiply(context, a, b, transposeA: boolean, transposeB: boolean) → matrix, or 0 to fall back to TensorFlow
TensorId Multiply(const Call& call) {
  Context& context = call.context();
  const std::vector<int64_t> a = context.Shape(call.tensor(1)), b = context.Shape(call.tensor(2));
  const bool transpose_a = Boolean(call[3]), transpose_b = Boolean(call[4]);
  if (a.size() != 2 || b.size() != 2) ThrowInvalidArgument("matmul operands must have rank 2");
  const MatrixProduct product{transpose_a, transpose_b, a[transpose_a ? 1 : 0], b[transpose_b ? 0 : 1],
                              a[transpose_a ? 0 : 1]};
  if (product.inner != b[transpose_b ? 1 : 0]) ThrowInvalidArgument("the matrices do not match");
  for (const int64_t size : {product.rows, product.columns, product.inner}) {
    if (size == 0 || size >= INT32_MAX) return 0;
  }
  const float* factors[2];
  for (size_t at = 0; at < 2; at++) factors[at] = Floats(context, call.tensor(1 + at), ElementsOf(at == 0 ? a : b));
  Result result(context, {product.rows, product.columns});
  const bool done = context.device().Multiply(product, factors[0], factors[1], result.numbers());
  return done ? result.Release() : 0;
}

// elementwise(context, op, a, b) → tensor shaped like a
// See enum Elementwise for `op`. b is a scalar or has the size of a; it is 0 for unary ops.
TensorId ApplyElementwise(const Call& call) {
  Context& context = call.context();
  const int64_t op = Integer(call[1]);
  if (op < 0 || op > static_cast<int64_t>(Elementwise::kRelu)) ThrowInvalidArgument("there is no such op");
  const std::vector<int64_t> shape = context.Shape(call.tensor(2));
  const size_t length = ElementsOf(shape);
  const float* a = Floats(context, call.tensor(2), length);
  const bool is_binary = op < static_cast<int64_t>(Elementwise::kFloor);
  if (!is_binary && call.tensor(3) != 0) ThrowInvalidArgument("this op is unary");
  const bool is_scalar = is_binary && ElementsOf(context.Shape(call.tensor(3))) == 1;
  const float* b = is_binary ? Floats(context, call.tensor(3), is_scalar ? 1 : length) : nullptr;
  Result result(context, shape);
  context.device().Apply(static_cast<Elementwise>(op), a, b, is_scalar, result.numbers(), static_cast<int64_t>(length));
  return result.Release();
}

// planeSums(context, tensor, axis) → sums over all other axes
TensorId PlaneSums(const Call& call) {
  Context& context = call.context();
  const Planes planes(context.Shape(call.tensor(1)), Integer(call[2]));
  const auto length = static_cast<size_t>(planes.outer * planes.channels * planes.inner);
  const float* values = Floats(context, call.tensor(1), length);
  Result result(context, {planes.channels});
  context.device().PlaneSums(values, result.numbers(), planes.outer, planes.channels, planes.inner);
  return result.Release();
}

// addBias(context, tensor, bias, relu: boolean, axis): in place
void AddBiasInPlace(const Call& call) {
  Context& context = call.context();
  const Planes planes(context.Shape(call.tensor(1)), Integer(call[4]));
  const size_t bytes = context.Memory(call.tensor(1)).bytes;
  const float* bias = Floats(context, call.tensor(2), static_cast<size_t>(planes.channels));
  float* values = Floats(context, call.tensor(1), bytes / sizeof(float));
  if (bias == values) ThrowInvalidArgument("a tensor cannot be its own bias");
  context.device().AddBias(values, bias, planes.outer, planes.channels, planes.inner, Boolean(call[3]));
}

// Batch norm arguments. The first `images` tensors are shaped like x, and the rest are per-channel vectors. The forward
// pass may append a residual shaped like x.
struct NormCall {
  Normalisation norm;
  std::vector<float*> in;
};

NormCall Normalised(const Call& call, size_t images, size_t count) {
  Context& context = call.context();
  const std::vector<int64_t> tensors = Integers(call[1]);
  const bool has_more = images == 1 && tensors.size() == count + 1;
  if (tensors.size() != count && !has_more)
    ThrowInvalidArgument("batch normalisation needs " + std::to_string(count) + " tensors");
  const std::vector<int64_t> shape = context.Shape(tensors[0]);
  const int64_t channels = shape.empty() ? 0 : shape.back();
  const int64_t elements = static_cast<int64_t>(context.Memory(tensors[0]).bytes / sizeof(float));
  if (elements == 0 || channels >= INT32_MAX) ThrowInvalidArgument("there is nothing to normalise");
  NormCall args;
  const auto epsilon = static_cast<float>(Number(call[2]));
  args.norm = {elements / channels, static_cast<int>(channels), epsilon, Boolean(call[3])};
  for (size_t at = 0; at < tensors.size(); at++) {
    const bool is_image = at < images || at == count;
    args.in.push_back(Floats(context, tensors[at], is_image ? elements : channels));
  }
  return args;
}

// reluGrad(context, dy, y, another dy to add, or 0) → tensor
TensorId ReluGradient(const Call& call) {
  Context& context = call.context();
  const size_t length = context.Memory(call.tensor(1)).bytes / sizeof(float);
  const auto floats = [&](size_t at) { return Floats(context, call.tensor(at), length); };
  const float *dy = floats(1), *y = floats(2), *more = call.tensor(3) == 0 ? nullptr : floats(3);
  Result result(context, context.Shape(call.tensor(1)));
  context.device().ReluGrad(dy, more, y, result.numbers(), static_cast<int64_t>(length));
  return result.Release();
}

// Allocates one output shaped like x and `count` per-channel outputs.
std::vector<TensorId> NormResults(const Call& call, int channels, size_t count, std::vector<float*>* memory) {
  Context& context = call.context();
  const std::vector<int64_t> tensors = Integers(call[1]);
  std::vector<TensorId> outputs{context.Allocate(TF_FLOAT, context.Shape(tensors[0]))};
  for (const TensorId id : context.AllocateTogether(channels, count)) outputs.push_back(id);
  for (const TensorId id : outputs) memory->push_back(reinterpret_cast<float*>(context.Memory(id).start));
  return outputs;
}

// batchNorm(context, tensors, epsilon, relu, momentum) → tensors, see Device::BatchNorm
std::vector<TensorId> BatchNorm(const Call& call) {
  const NormCall args = Normalised(call, 1, 5);
  const double momentum = Number(call[4]);
  std::vector<float*> out;
  const std::vector<TensorId> result = NormResults(call, args.norm.channels, 4, &out);
  call.context().device().BatchNorm(args.norm, momentum, args.in, out);
  return result;
}

// batchNormGrad(context, tensors, epsilon, relu) → tensors, see Device::BatchNormGrad
std::vector<TensorId> BatchNormGrad(const Call& call) {
  const NormCall args = Normalised(call, 2, 6);
  std::vector<float*> out;
  const std::vector<TensorId> result = NormResults(call, args.norm.channels, 2, &out);
  call.context().device().BatchNormGrad(args.norm, args.in, out);
  return result;
}

// uniform(context, shape, keys: two integers, min, width) → tensor
TensorId Uniform(const Call& call) {
  const std::vector<int64_t> shape = Integers(call[1]);
  const std::vector<int64_t> keys = Integers(call[2]);
  if (keys.size() != 2) ThrowInvalidArgument("random numbers need two keys");
  const double min = Number(call[3]), width = Number(call[4]);
  Context& context = call.context();
  Result result(context, shape);
  context.device().Uniform(result.numbers(), ElementsOf(shape), static_cast<uint32_t>(keys[0]),
                           static_cast<uint32_t>(keys[1]), min, width);
  return result.Release();
}

}  // namespace

Functions KernelFunctions() {
  return {
      Function<UpdateVariable>("update"),
      Function<CrossEntropy>("crossEntropy"),
      Function<CrossEntropyGradient>("crossEntropyGrad"),
      Function<MaxPooling>("maxPool"),
      Function<MaxPoolGradient>("maxPoolGrad"),
      Function<AddBiasInPlace>("addBias"),
      Function<PlaneSums>("planeSums"),
      Function<Multiply>("multiply"),
      Function<ApplyElementwise>("elementwise"),
      Function<ReluGradient>("reluGrad"),
      Function<BatchNorm>("batchNorm"),
      Function<BatchNormGrad>("batchNormGrad"),
      Function<Uniform>("uniform"),
  };
}

}  // namespace hayate
