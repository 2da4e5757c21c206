// Argument parsing for the custom kernels.
#pragma once

#include <vector>

#include "node/call.h"
#include "host/kernels.h"

namespace hayate {

// The memory of a tensor, which must have `length` float32 elements.
float* Floats(Context& context, TensorId id, size_t length);

// Owns a kernel's float32 output, and frees it if the kernel throws.
class Result {
 public:
  Result(Context& context, const std::vector<int64_t>& shape);
  ~Result();
  Result(const Result&) = delete;
  Result& operator=(const Result&) = delete;

  float* numbers() const { return numbers_; }
  // Transfers ownership to JavaScript.
  TensorId Release() { return std::exchange(id_, 0); }

 private:
  Context& context_;
  TensorId id_;
  float* numbers_;
};

// Parses argument `at` as [height, width].
std::vector<int64_t> SizeOf(const Call& call, size_t at);

// Parses argument `at` as [height, width, vertical stride, horizontal stride, top padding, left padding]. `in` and
// `out` are the input and output shapes.
Window WindowOf(const Call& call, size_t at, const std::vector<int64_t>& in, const std::vector<int64_t>& out);

}  // namespace hayate
