// Bindings for the custom CPU convolutions.
#include "node/kernel_arguments.h"
#include "eager/handles.h"

namespace hayate {
namespace {

using Shape = std::vector<int64_t>;

// Maximum element count of a zero-padded image.
constexpr double kMaxInMargin = 1 << 24;

// Parses argument `at` as a window and validates it against the input, filter and output shapes.
Window Checked(const Call& call, size_t at, const Shape& in, const Shape& filter, const Shape& out) {
  const Window w = WindowOf(call, at, in, out);
  if (filter.size() != 4 || filter[0] != w.filter_height || filter[1] != w.filter_width) {
    ThrowInvalidArgument("the filter does not fit the window");
  }
  if (filter[2] != in[3] || filter[3] != out[3]) ThrowInvalidArgument("the channels do not fit the filter");
  if (ElementsOf(in) == 0 || ElementsOf(filter) == 0 || ElementsOf(out) == 0)
    ThrowInvalidArgument("there is nothing to convolve");
  if (w.top >= w.filter_height || w.left >= w.filter_width)
    ThrowInvalidArgument("the padding must be smaller than the filter");
  const double rows = static_cast<double>(w.out_height) * w.stride_height + w.filter_height;
  const double columns = (w.out_width + 8.0) * w.stride_width + w.filter_width;
  if (rows * columns * w.channels > kMaxInMargin) ThrowInvalidArgument("the images are too large for this kernel");
  return w;
}

// smallConvolution(context, x, filter, window, size of the result, relu, bias or undefined) → tensor
TensorId Forward(const Call& call) {
  Context& context = call.context();
  const Shape in = context.Shape(call.tensor(1)), filter = context.Shape(call.tensor(2)), size = SizeOf(call, 4);
  if (in.size() != 4 || filter.size() != 4) ThrowInvalidArgument("images and filter must have rank 4");
  const Shape out = {in[0], size[0], size[1], filter[3]};
  const Window window = Checked(call, 3, in, filter, out);
  const float* const x = Floats(context, call.tensor(1), ElementsOf(in));
  const float* const weights = Floats(context, call.tensor(2), ElementsOf(filter));
  const bool relu = Boolean(call[5]);
  const bool biased = !call[6].IsUndefined();
  const float* const bias = biased ? Floats(context, call.tensor(6), static_cast<size_t>(out[3])) : nullptr;
  Result result(context, out);
  hayate::Convolve(window, out[3], x, weights, bias, relu, result.numbers(), context.threads());
  return result.Release();
}

// smallConvolutionInputGrad(context, dy, filter, window, size of the images) → tensor
TensorId InputGradient(const Call& call) {
  Context& context = call.context();
  const Shape out = context.Shape(call.tensor(1)), filter = context.Shape(call.tensor(2)), size = SizeOf(call, 4);
  if (out.size() != 4 || filter.size() != 4) ThrowInvalidArgument("gradients and filter must have rank 4");
  const Shape in = {out[0], size[0], size[1], filter[2]};
  const Window window = Checked(call, 3, in, filter, out);
  if (window.stride_height != 1 || window.stride_width != 1) ThrowInvalidArgument("this gradient requires stride 1");
  const double back = (in[1] + filter[0]) * (in[2] + 8.0 + filter[1]) * out[3];
  if (back > kMaxInMargin) ThrowInvalidArgument("the images are too large for this kernel");
  const float* const dy = Floats(context, call.tensor(1), ElementsOf(out));
  const float* const weights = Floats(context, call.tensor(2), ElementsOf(filter));
  Result result(context, in);
  hayate::ConvolveInputGrad(window, out[3], dy, weights, result.numbers(), context.threads());
  return result.Release();
}

// smallConvolutionFilterGrad(context, x, dy, window) → tensor
TensorId FilterGradient(const Call& call) {
  Context& context = call.context();
  const Shape in = context.Shape(call.tensor(1)), out = context.Shape(call.tensor(2));
  const Shape sides = Integers(call[3]);
  if (in.size() != 4 || out.size() != 4 || sides.size() != 6)
    ThrowInvalidArgument("images and gradients must have rank 4");
  const Shape filter = {sides[0], sides[1], in[3], out[3]};
  const Window window = Checked(call, 3, in, filter, out);
  const float* const x = Floats(context, call.tensor(1), ElementsOf(in));
  const float* const dy = Floats(context, call.tensor(2), ElementsOf(out));
  Result result(context, filter);
  hayate::ConvolveFilterGrad(window, out[3], x, dy, result.numbers(), context.threads());
  return result.Release();
}

}  // namespace

Functions SmallConvolutionFunctions() {
  return {
      Function<Forward>("smallConvolution"),
      Function<InputGradient>("smallConvolutionInputGrad"),
      Function<FilterGradient>("smallConvolutionFilterGrad"),
  };
}

}  // namespace hayate
