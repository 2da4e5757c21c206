// Convolution descriptor: the dimensions, and whether to compute the forward pass or a gradient.
#pragma once

#include <cstdint>

namespace hayate {

enum class Product : int64_t {
  kForward = 0,         // image ∗ filter
  kInputGradient = 1,   // from dy and filter
  kFilterGradient = 2,  // from image and dy
};

// Filters are OIHW for NCHW images and OHWI for NHWC images.
struct Convolution {
  Product product;
  int64_t channels_first;
  int64_t batch, in_height, in_width, in_channels;
  int64_t out_height, out_width, out_channels;
  int64_t filter_height, filter_width;
  int64_t stride_height, stride_width, dilation_height, dilation_width;
  int64_t top, bottom, left, right;

  int64_t ImageElements() const { return batch * in_height * in_width * in_channels; }
  int64_t FilterElements() const { return out_channels * filter_height * filter_width * in_channels; }
  int64_t UpstreamElements() const { return batch * out_height * out_width * out_channels; }
};

struct ConvolutionTensors {
  float *image, *filter, *upstream;
};

// Precision of convolutions and matmuls.
struct Precision {
  // Rounds inputs to TF32.
  bool tf32;
  // Disables autotuning, whose choices vary from run to run.
  bool deterministic;
};

// A convolution algorithm and its measured cost.
struct Cost {
  float milliseconds;
  int64_t workspace_bytes;
  // Zero-based id, stable across processes with the same GPU, precision and cuDNN version.
  int64_t algorithm;
};
// Selects the fastest algorithm by autotuning.
constexpr int64_t kFastest = -1;

}  // namespace hayate
