// Test data that shows whether an algorithm for convolutions rounds its factors to less than float32.
#pragma once

#include <cstdint>
#include <optional>

#include "convolution.h"

namespace hayate {

// One factor is kProbed everywhere. The other one is 0, except for a single 1. Then one element of the result is
// exactly kProbed, in whatever order sums are made. The factor with the 1 is the filter, or dy if the gradient of the
// filter is computed.
struct PrecisionProbe {
  // The element that is 1, and the element of the result to look at.
  int64_t one, result;
};

// TF32 and half precision have 10 bits of mantissa, bfloat16 has 7. All of them round this to 1.
inline constexpr float kProbed = 1 + 0x1p-12f;

// None if no window meets the image.
std::optional<PrecisionProbe> ProbeOf(const Convolution& convolution);

// Whether `result` is exact enough for float32. Algorithms that transform their factors, such as Winograd's, are off by
// about 1e-6.
bool IsFloat32(float result);

}  // namespace hayate
