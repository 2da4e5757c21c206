// An op that reports the current and peak usage of the device allocator, which TensorFlow.js does not expose.
#include "tensorflow/core/framework/allocator.h"
#include "tensorflow/core/framework/common_shape_fns.h"
#include "tensorflow/core/framework/op.h"
#include "tensorflow/core/framework/op_kernel.h"

namespace {

// Allocation granularity in bytes. Sizes in this unit fit in a TensorFlow.js int32.
constexpr int64_t kUnit = 256;

// Returns [bytes in use, peak bytes] / kUnit, or -1 if the allocator has no statistics. Resets the peak.
class AllocatorPeak : public tensorflow::OpKernel {
 public:
  explicit AllocatorPeak(tensorflow::OpKernelConstruction* context) : OpKernel(context) {}

  void Compute(tensorflow::OpKernelContext* context) override {
    tensorflow::Tensor* output = nullptr;
    OP_REQUIRES_OK(context, context->allocate_output(0, tensorflow::TensorShape({2}), &output));
    tensorflow::Allocator* const allocator = context->device()->GetAllocator(tensorflow::AllocatorAttributes());
    const auto stats = allocator->GetStats();
    auto numbers = output->vec<int32_t>();
    numbers(0) = stats ? static_cast<int32_t>(stats->bytes_in_use / kUnit) : -1;
    numbers(1) = stats ? static_cast<int32_t>(stats->peak_bytes_in_use / kUnit) : -1;
    allocator->ClearStats();
  }
};

REGISTER_OP("HayateBenchAllocatorPeak")
    .Output("units: int32")
    .SetIsStateful()
    .SetShapeFn(tensorflow::shape_inference::UnknownShape);
REGISTER_KERNEL_BUILDER(Name("HayateBenchAllocatorPeak").Device("CPU"), AllocatorPeak);
REGISTER_KERNEL_BUILDER(Name("HayateBenchAllocatorPeak").Device("GPU").HostMemory("units"), AllocatorPeak);

}  // namespace
