// CPU kernels for ops that are slow or take several passes in TensorFlow.
#pragma once

#include <cstdint>

namespace hayate {

// Sizes, strides and padding of a window over NHWC images.
struct Window {
  int64_t batch, in_height, in_width, channels, out_height, out_width;
  int64_t filter_height, filter_width, stride_height, stride_width, top, left;
};

// Max pooling. Unlike TensorFlow's kernel, it propagates NaN. A window outside the image yields −∞. All kernels here
// use up to `threads` threads, and their results do not depend on the thread count.
void MaxPool(const Window& window, const float* image, float* target, int threads);

// Max pooling gradient: routes each element of dy to the first maximum of its window, if that exceeds `floor`.
void MaxPoolGrad(const Window& window, const float* image, const float* dy, float* target, float floor, int threads);

// Convolves NHWC images with an HWIO filter, then applies an optional bias and ReLU.
void Convolve(const Window& window, int64_t out_channels, const float* x, const float* filter, const float* bias,
              bool relu, float* y, int threads);

// Input gradient of Convolve. Requires stride 1 and padding smaller than the filter.
void ConvolveInputGrad(const Window& window, int64_t out_channels, const float* dy, const float* filter, float* dx,
                       int threads);

// Filter gradient of Convolve.
void ConvolveFilterGrad(const Window& window, int64_t out_channels, const float* x, const float* dy, float* target,
                        int threads);

}  // namespace hayate
