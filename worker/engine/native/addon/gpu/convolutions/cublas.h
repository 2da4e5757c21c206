// Matrix products by cuBLAS, which is loaded at run time. Convolutions with a window of one pixel are matrix products
// too.
#pragma once

#include "convolution.h"
#include "gpu/cuda_driver.h"
#include "device.h"

namespace hayate {

// Whether a convolution is a matrix product: its window is one pixel, and its strides are 1.
bool IsMatrixProduct(const Convolution& convolution);

class MatrixProducts {
 public:
  MatrixProducts(cuda::Stream stream, bool tf32);
  ~MatrixProducts();
  MatrixProducts(const MatrixProducts&) = delete;

  // False if cuBLAS cannot compute it.
  bool Multiply(const MatrixProduct& product, const float* a, const float* b, float* result) const;
  bool Run(const Convolution& convolution, const ConvolutionTensors& tensors) const;

 private:
  void* handle_ = nullptr;
};

}  // namespace hayate
