// Kernels for CPUs, for ops where TensorFlow is slow or needs several passes.
#pragma once

#include <cstdint>

namespace hayate {

// Sizes, strides and padding of a window over NHWC images.
struct Window {
  int64_t batch, in_height, in_width, channels, out_height, out_width;
  int64_t filter_height, filter_width, stride_height, stride_width, top, left;
};

// The largest element of every window. NaN if a window has a NaN, which TensorFlow's own kernel drops; −∞ if the window is outside of the
// image. Like all kernels here it uses up to `threads` threads, and its result does not depend on their number.
void MaxPool(const Window& window, const float* image, float* target, int threads);

// Gradient of max pooling: adds each element of dy to the first largest element of its window. If that is not above `floor`, it
// is dropped.
void MaxPoolGrad(const Window& window, const float* image, const float* dy, float* target, float floor, int threads);

// Convolution of NHWC images with a filter [height, width, channels, out_channels], then the bias (unless nullptr),
// then, with `relu`, negative sums become 0.
void Convolve(const Window& window, int64_t out_channels, const float* x, const float* filter, const float* bias,
              bool relu, float* y, int threads);

// Gradient of Convolve for the images. Only for strides of 1 and padding smaller than the filter.
void ConvolveInputGrad(const Window& window, int64_t out_channels, const float* dy, const float* filter, float* dx,
                       int threads);

// Gradient of Convolve for the filter.
void ConvolveFilterGrad(const Window& window, int64_t out_channels, const float* x, const float* dy, float* target,
                        int threads);

}  // namespace hayate
