// A context's CPU or GPU: tensor memory, copies and custom kernels, all on TensorFlow handles. GPU calls are
// asynchronous and execute in stream order.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "convolution.h"
#include "failure.h"
#include "host/kernels.h"
#include "host/optimizer.h"
#include "tensorflow/c/c_api.h"
#include "tensorflow/c/eager/c_api.h"

namespace hayate {

struct Region {
  char* start;
  size_t bytes;
};

// Identifies a device-to-host copy. 0 means already complete.
using Ticket = uint64_t;

struct MemoryStatistics {
  int64_t in_use, peak, limit, largest, reserved;
};

struct Normalisation {
  int64_t rows;
  int channels;
  float epsilon;
  bool relu;
};

// result[rows][columns] = a[rows][inner] × b[inner][columns]. If transposed, a is stored as [inner][rows] and b as
// [columns][inner].
struct MatrixProduct {
  bool transpose_a, transpose_b;
  int64_t rows, columns, inner;
};

// Elementwise ops, numbered as in gpu/kernels/elementwise.cu.
enum class Elementwise { kAdd = 0, kMultiply = 1, kDivide = 2, kFloor = 3, kRelu = 4 };

class GpuAllReduce;

class Device {
 public:
  virtual ~Device() = default;

  // Returns a tensor's device or host memory without synchronizing.
  virtual Region RegionOf(TFE_TensorHandle* handle) const = 0;
  // False if the tensor is in host memory. TensorFlow keeps small integer tensors there even on a GPU.
  virtual bool IsOnDevice(TFE_TensorHandle* handle) const = 0;

  // Allocates an uninitialized tensor.
  virtual TFE_TensorHandle* Allocate(TF_DataType type, const std::vector<int64_t>& shape) = 0;
  // Float32 tensors of `length` elements that share one allocation, which is released with the last of them.
  virtual std::vector<TFE_TensorHandle*> AllocateTogether(int64_t length, size_t count) = 0;
  // Returns a view with a different shape.
  virtual TFE_TensorHandle* View(TFE_TensorHandle* handle, const std::vector<int64_t>& shape) = 0;
  virtual void Fill(const Region& to, const void* from) = 0;
  virtual void Copy(const Region& to, const char* from) = 0;
  // Synchronous copy to the host.
  virtual void Read(const Region& from, void* to) = 0;

  // Called before a tensor is released.
  virtual void Leave(TFE_TensorHandle*) {}

  // Copies to the host. Asynchronous on a GPU if `to` is pinned; use Arrived or Wait for completion.
  virtual Ticket Send(const Region& from, void* to) {
    Read(from, to);
    return 0;
  }
  virtual bool Arrived(Ticket) { return true; }
  virtual void Wait(Ticket) {}
  // Page-locks host memory.
  virtual void Pin(void*, size_t) {}
  virtual void Unpin(void*) {}
  // Blocks until all enqueued work has completed.
  virtual void Finish() {}
  virtual GpuAllReduce& AllReduce() { ThrowUnsupported(); }
  // Aborts the all-reduce, so that Finish cannot block on other ranks.
  virtual void Abandon() {}

  // Applies an optimizer update. The reduced gradient is `host_sum`, or memory.sum on the device if that is null.
  // Returns false for a non-finite gradient; a GPU instead returns true and later reports `tag` through Failed(). A GPU
  // may defer updates to batch them, until the next call that depends on them.
  virtual bool Update(UpdateKind kind, const UpdateRule& rule, Updated memory, const float* host_sum, size_t length,
                      int tag) = 0;
  // Launches deferred updates. Must be called before any TensorFlow op.
  virtual void Flush() {}
  // Tag of an update whose gradient was not finite, or 0. Returns each tag once.
  virtual int Failed() = 0;

  // values[outer][channels][inner] += bias[channels], followed by an optional ReLU.
  virtual void AddBias(float*, const float*, int64_t /*outer*/, int64_t /*channels*/, int64_t /*inner*/,
                       bool /*relu*/) {
    ThrowUnsupported();
  }
  // Reduces values[outer][channels][inner] to sums[channels].
  virtual void PlaneSums(const float* /*values*/, float* /*sums*/, int64_t, int64_t, int64_t) { ThrowUnsupported(); }
  // The GPU, library and precision that algorithm ids refer to. Empty if convolutions fall back to TensorFlow.
  virtual std::string Convolver() { return ""; }
  // Returns the algorithms, fastest first, benchmarking them on the first call. Empty on fallback to TensorFlow.
  virtual std::vector<Cost> Algorithms(const Convolution&) { return {}; }
  // Computes a convolution or its gradient with the given algorithm or kFastest. Returns false if unsupported.
  virtual bool Convolve(const Convolution&, const ConvolutionTensors&, int64_t /*algorithm*/) { return false; }
  // Matmul. Returns false to fall back to TensorFlow. All dimensions must be nonzero.
  virtual bool Multiply(const MatrixProduct&, const float*, const float*, float*) { return false; }
  // target[i] = a[i] op b[i]. With `is_scalar`, b has one element. For unary ops b is null.
  virtual void Apply(Elementwise, const float*, const float*, bool /*is_scalar*/, float*, int64_t) {
    ThrowUnsupported();
  }
  // Mean softmax cross-entropy of logits[rows][classes]. NaN if a label is out of range.
  virtual void CrossEntropy(const float*, const int32_t*, int64_t, int64_t, float*) { ThrowUnsupported(); }
  // Gradient of CrossEntropy with respect to the logits, scaled by *dy.
  virtual void CrossEntropyGrad(const float*, const float*, const int32_t*, int64_t, int64_t, float*) {
    ThrowUnsupported();
  }
  virtual void MaxPool(const Window&, const float*, float*) { ThrowUnsupported(); }
  virtual void MaxPoolGrad(const Window& window, const float* image, const float* dy, float* target, float floor) = 0;
  // See host/kernels.h.
  virtual void SmallConvolution(const Window&, int64_t, const float*, const float*, const float*, bool, float*) {
    ThrowUnsupported();
  }
  virtual void SmallConvolutionInputGrad(const Window&, int64_t, const float*, const float*, float*) {
    ThrowUnsupported();
  }
  virtual void SmallConvolutionFilterGrad(const Window&, int64_t, const float*, const float*, float*) {
    ThrowUnsupported();
  }
  // target = y > 0 ? dy + more : 0. `more` may be null.
  virtual void ReluGrad(const float* /*dy*/, const float* /*more*/, const float* /*y*/, float*, int64_t) {
    ThrowUnsupported();
  }
  // out: y, mean, variance, moving mean, moving variance. in: x, gamma, beta, moving mean, moving variance, and
  // optionally a tensor that is added to y before the ReLU.
  virtual void BatchNorm(const Normalisation&, double /*momentum*/, const std::vector<float*>& /*in*/,
                         const std::vector<float*>& /*out*/) {
    ThrowUnsupported();
  }
  // out: dx, dgamma, dbeta; in: dy, x, gamma, beta, mean, variance.
  virtual void BatchNormGrad(const Normalisation&, const std::vector<float*>& /*in*/,
                             const std::vector<float*>& /*out*/) {
    ThrowUnsupported();
  }

  // Generates the same values as fillUniform in worker/engine/uniform.ts.
  virtual void Uniform(float*, size_t, uint32_t /*first*/, uint32_t /*second*/, double /*min*/, double /*width*/) {
    ThrowUnsupported();
  }

  // Records a timing mark in stream order and returns its id.
  virtual size_t Mark() = 0;
  // Milliseconds between two marks. Blocks until both have completed.
  virtual double Between(size_t from, size_t to) = 0;
  virtual void ClearMarks() = 0;

  virtual MemoryStatistics Statistics() const = 0;
  virtual void ResetPeak() = 0;
  // Releases cached memory. No work may be in flight.
  virtual void Trim() {}

 private:
  [[noreturn]] static void ThrowUnsupported() {
    ThrowInvalidArgument("this custom kernel does not support this device");
  }
};

// Opens the CPU. Custom kernels use up to `threads` threads.
std::unique_ptr<Device> OpenHost(int threads);

// Throws Failure unless this is a GPU build and exactly one GPU is visible. Runs before TensorFlow's own device
// discovery, which is noisy.
void ExpectGpu();

// Opens the context's GPU; call ExpectGpu first. `placement` is the full TensorFlow device name. A nonzero `own_bytes`
// enables the custom allocator for custom kernels' outputs and sets its limit. Throws Failure if TensorFlow cannot use
// the GPU.
std::unique_ptr<Device> OpenGpu(TFE_Context* context, std::string* placement, Precision precision, size_t own_bytes);

}  // namespace hayate
