// Bindings for convolutions that call cuDNN directly.
#include <cstring>

#include "node/kernel_arguments.h"

namespace hayate {
namespace {

constexpr size_t kNumbers = sizeof(Convolution) / sizeof(int64_t);

// Parses and validates the fields of a Convolution, in declaration order.
Convolution Of(const std::vector<int64_t>& numbers) {
  if (numbers.size() != kNumbers) ThrowInvalidArgument("a convolution has " + std::to_string(kNumbers) + " numbers");
  Convolution c;
  std::memcpy(static_cast<void*>(&c), numbers.data(), sizeof(c));
  if (numbers[0] < 0 || numbers[0] > 2 || numbers[1] < 0 || numbers[1] > 1)
    ThrowInvalidArgument("there is no such convolution");
  for (size_t at = 2; at < kNumbers; at++) {
    if (numbers[at] < (at < 15 ? 1 : 0) || numbers[at] > 1 << 24)
      ThrowInvalidArgument("a convolution's size is out of range");
  }
  const auto outputs = [](int64_t in, int64_t pads, int64_t filter, int64_t dilation, int64_t stride) {
    const int64_t span = in + pads - (filter - 1) * dilation - 1;
    return span < 0 ? 0 : span / stride + 1;
  };
  if (outputs(c.in_height, c.top + c.bottom, c.filter_height, c.dilation_height, c.stride_height) != c.out_height ||
      outputs(c.in_width, c.left + c.right, c.filter_width, c.dilation_width, c.stride_width) != c.out_width) {
    ThrowInvalidArgument("a convolution's dimensions are inconsistent");
  }
  constexpr double max_elements = 1ll << 40;
  for (const double elements : {1.0 * c.batch * c.in_height * c.in_width * c.in_channels,
                                1.0 * c.batch * c.out_height * c.out_width * c.out_channels,
                                1.0 * c.filter_height * c.filter_width * c.in_channels * c.out_channels}) {
    if (elements > max_elements) ThrowInvalidArgument("a convolution's size is out of range");
  }
  return c;
}

const Convolution& Prepared(const Call& call) { return call.context().Prepared(static_cast<size_t>(Integer(call[1]))); }

// convolver(context) → see Device::Convolver
std::string Convolver(const Call& call) { return call.context().device().Convolver(); }

// prepareConvolution(context, descriptor) → convolution id
size_t Prepare(const Call& call) { return call.context().Prepare(Of(Integers(call[1]))); }

// convolutionCosts(context, convolution) → (milliseconds, workspace bytes, algorithm) triples, fastest first
std::vector<double> Costs(const Call& call) {
  std::vector<double> numbers;
  for (const Cost& cost : call.context().device().Algorithms(Prepared(call))) {
    numbers.push_back(cost.milliseconds);
    numbers.push_back(static_cast<double>(cost.workspace_bytes));
    numbers.push_back(static_cast<double>(cost.algorithm));
  }
  return numbers;
}

std::vector<int64_t> ResultShape(const Convolution& c) {
  const bool first = c.channels_first != 0;
  const auto image = [&](int64_t height, int64_t width, int64_t channels) -> std::vector<int64_t> {
    if (first) return {c.batch, channels, height, width};
    return {c.batch, height, width, channels};
  };
  switch (c.product) {
    case Product::kForward:
      return image(c.out_height, c.out_width, c.out_channels);
    case Product::kInputGradient:
      return image(c.in_height, c.in_width, c.in_channels);
    case Product::kFilterGradient:
      if (first) return {c.out_channels, c.in_channels, c.filter_height, c.filter_width};
      return {c.out_channels, c.filter_height, c.filter_width, c.in_channels};
  }
  ThrowInvalidArgument("unknown convolution pass");
}

// convolve(context, convolution, a, b, algorithm or kFastest) → tensor, or 0 to fall back to TensorFlow
// (a, b) is (image, filter) for the forward pass, (dy, filter) for the input gradient and (image, dy) for the filter
// gradient.
TensorId RunConvolution(const Call& call) {
  Context& context = call.context();
  const Convolution& c = Prepared(call);
  const int64_t algorithm = Integer(call[4]);
  const auto given = [&](size_t argument, int64_t length) {
    return Floats(context, call.tensor(argument), static_cast<size_t>(length));
  };
  Result result(context, ResultShape(c));
  ConvolutionTensors tensors{};
  switch (c.product) {
    case Product::kForward:
      tensors = {given(2, c.ImageElements()), given(3, c.FilterElements()), result.numbers()};
      break;
    case Product::kInputGradient:
      tensors = {result.numbers(), given(3, c.FilterElements()), given(2, c.UpstreamElements())};
      break;
    case Product::kFilterGradient:
      tensors = {given(2, c.ImageElements()), result.numbers(), given(3, c.UpstreamElements())};
      break;
  }
  const bool done = context.device().Convolve(c, tensors, algorithm);
  return done ? result.Release() : 0;
}

}  // namespace

Functions ConvolutionFunctions() {
  return {
      Function<Convolver>("convolver"),
      Function<Prepare>("prepareConvolution"),
      Function<Costs>("convolutionCosts"),
      Function<RunConvolution>("convolve"),
  };
}

}  // namespace hayate
