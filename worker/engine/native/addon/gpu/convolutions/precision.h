// Finds out whether an algorithm of cuDNN really computes in float32.
#pragma once

#include <functional>
#include <optional>

#include "gpu/cuda_driver.h"
#include "gpu/memory/workspace.h"
#include "gpu/convolutions/precision_probe.h"

namespace hayate {

// The notes of an algorithm cannot be relied on. cuDNN 9.28 has one for gradients of filters, for images with one
// channel, that uses tensor cores without a note. In the first layer of mnist its results were off by 5e-4 of the
// largest one.
class GpuPrecision {
 public:
  // Allocates the tensors of a convolution. If memory is missing, nothing is tried, and nothing fails: validation may
  // have convolutions for which no memory was planned.
  GpuPrecision(const Convolution& convolution, const cuda::Driver& driver, cuda::Stream stream,
               const Workspaces& workspaces);
  GpuPrecision(const GpuPrecision&) = delete;

  // `run` computes the convolution of these tensors, and returns false if it cannot.
  bool IsKept(const std::function<bool(const ConvolutionTensors&)>& run);

 private:
  void Fill(float* numbers, int64_t count, float number);

  const cuda::Driver& driver_;
  const cuda::Stream stream_;
  const Workspace image_, filter_, upstream_;
  const ConvolutionTensors tensors_;
  // The result. Null if nothing is tried.
  float* result_ = nullptr;
};

}  // namespace hayate
