// The device of a context, a CPU or a GPU: memory of tensors, copies, and our own kernels. Handles are TensorFlow's. A GPU does
// everything in the order of the calls, and a call may return before it is done.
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

// Number of a copy to the host. 0 stands for one that has arrived.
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

// result[rows][columns] = a[rows][inner] × b[inner][columns]. A transposed a is [inner][rows] in memory, b is [columns][inner].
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

  // The memory of a tensor, on this device or on the host. Does not wait for kernels that are running.
  virtual Region RegionOf(TFE_TensorHandle* handle) const = 0;
  // False if the memory of the tensor is on the host, where TensorFlow keeps small integer tensors of a GPU.
  virtual bool IsHere(TFE_TensorHandle* handle) const = 0;

  // A new tensor with undefined contents.
  virtual TFE_TensorHandle* Allocate(TF_DataType type, const std::vector<int64_t>& shape) = 0;
  // Float32 tensors of `length` elements that share one allocation, which is released with the last of them.
  virtual std::vector<TFE_TensorHandle*> AllocateTogether(int64_t length, size_t count) = 0;
  // A tensor of another shape that shares the memory.
  virtual TFE_TensorHandle* View(TFE_TensorHandle* handle, const std::vector<int64_t>& shape) = 0;
  virtual void Fill(const Region& to, const void* from) = 0;
  virtual void Copy(const Region& to, const char* from) = 0;
  // Copies to the host, and waits for that.
  virtual void Read(const Region& from, void* to) = 0;

  // Called before a tensor is released.
  virtual void Leave(TFE_TensorHandle*) {}

  // Copies to the host. On a GPU this returns at once if `to` is pinned, and Arrived and Wait tell when the copy has arrived.
  virtual Ticket Send(const Region& from, void* to) {
    Read(from, to);
    return 0;
  }
  virtual bool Arrived(Ticket) { return true; }
  virtual void Wait(Ticket) {}
  // Page-locks memory of the host.
  virtual void Pin(void*, size_t) {}
  virtual void Unpin(void*) {}
  // Waits until everything is done.
  virtual void Finish() {}
  // Adds gradients over the GPUs of all ranks.
  virtual GpuAllReduce& AllReduce() { RefuseHere(); }
  // Ends the exchange. Afterwards the GPU waits for no other rank, so that Finish returns.
  virtual void Abandon() {}

  // Updates a variable. The sum of the gradients is `host_sum`, or if that is null, memory.sum on the device. Returns false if the
  // gradient is not finite. A GPU returns true, and Failed() returns `tag` later. A GPU may delay updates to start many at once, but
  // not beyond the next call of this class that needs them.
  virtual bool Update(UpdateKind kind, const UpdateRule& rule, Updated memory, const float* host_sum, size_t length,
                      int tag) = 0;
  // Starts delayed updates. Must be called before an op of TensorFlow runs.
  virtual void Flush() {}
  // Tag of an update whose gradient was not finite, or 0. Returns each tag once.
  virtual int Failed() = 0;

  // values[outer][channels][inner] += bias[channels], then, with `relu`, negative sums become 0.
  virtual void AddBias(float*, const float*, int64_t /*outer*/, int64_t /*channels*/, int64_t /*inner*/, bool /*relu*/) { RefuseHere(); }
  // sums[channels] of values[outer][channels][inner].
  virtual void PlaneSums(const float* /*values*/, float* /*sums*/, int64_t, int64_t, int64_t) { RefuseHere(); }
  // GPU, library and precision for which the numbers of algorithms are valid. Empty if convolutions are left to TensorFlow.
  virtual std::string Convolver() { return ""; }
  // Algorithms of a convolution, fastest first. The first call measures them. None if the convolution is left to TensorFlow.
  virtual std::vector<Cost> Algorithms(const Convolution&) { return {}; }
  // Computes a convolution or one of its gradients, by one of these algorithms or kFastest. False if there is none.
  virtual bool Convolve(const Convolution&, const ConvolutionTensors&, int64_t /*algorithm*/) { return false; }
  // Multiplies matrices. False if that is left to TensorFlow. No size may be 0.
  virtual bool Multiply(const MatrixProduct&, const float*, const float*, float*) { return false; }
  // target[i] = a[i] op b[i]. With `is_scalar`, b has one element. For ops of one tensor b is null.
  virtual void Apply(Elementwise, const float*, const float*, bool /*is_scalar*/, float*, int64_t) { RefuseHere(); }
  // Cross entropy of softmax(logits[rows][classes]) with the labels, averaged over the rows. NaN if a label is not a class.
  virtual void CrossEntropy(const float*, const int32_t*, int64_t, int64_t, float*) { RefuseHere(); }
  // Gradient of CrossEntropy for the logits, times *dy.
  virtual void CrossEntropyGrad(const float*, const float*, const int32_t*, int64_t, int64_t, float*) { RefuseHere(); }
  virtual void MaxPool(const Window&, const float*, float*) { RefuseHere(); }
  virtual void MaxPoolGrad(const Window& window, const float* image, const float* dy, float* target, float floor) = 0;
  // Convolutions of host/kernels.h.
  virtual void SmallConvolution(const Window&, int64_t, const float*, const float*, const float*, bool, float*) {
    RefuseHere();
  }
  virtual void SmallConvolutionInputGrad(const Window&, int64_t, const float*, const float*, float*) { RefuseHere(); }
  virtual void SmallConvolutionFilterGrad(const Window&, int64_t, const float*, const float*, float*) { RefuseHere(); }
  // target = dy, or dy + more, where y is above 0, otherwise 0. `more` may be null.
  virtual void ReluGrad(const float* /*dy*/, const float* /*more*/, const float* /*y*/, float*, int64_t) { RefuseHere(); }
  // out: y, mean, variance, moving mean, moving variance. in: x, gamma, beta, moving mean, moving variance, and optionally a
  // tensor that is added to y before the ReLU.
  virtual void BatchNorm(const Normalisation&, double /*momentum*/, const std::vector<float*>& /*in*/,
                         const std::vector<float*>& /*out*/) {
    RefuseHere();
  }
  // out: dx, dgamma, dbeta; in: dy, x, gamma, beta, mean, variance.
  virtual void BatchNormGrad(const Normalisation&, const std::vector<float*>& /*in*/, const std::vector<float*>& /*out*/) {
    RefuseHere();
  }

  // The random numbers of fillUniform in worker/engine/uniform.ts.
  virtual void Uniform(float*, size_t, uint32_t /*first*/, uint32_t /*second*/, double /*min*/, double /*width*/) { RefuseHere(); }

  // Marks this moment in the order of the calls. Returns the number of the mark.
  virtual size_t Mark() = 0;
  // Milliseconds from one mark to another. Waits for both.
  virtual double Between(size_t from, size_t to) = 0;
  virtual void ClearMarks() = 0;

  virtual MemoryStatistics Statistics() const = 0;
  virtual void ResetPeak() = 0;
  // Releases memory that no tensor uses. Nothing may be running.
  virtual void Trim() {}

 private:
  [[noreturn]] static void RefuseHere() { Refuse("this kernel of our own is for another device"); }
};

// The CPU. Our own kernels use up to `threads` threads.
std::unique_ptr<Device> OpenHost(int threads);

// Throws Failure if this build has no support for GPUs, or if not exactly one GPU is visible. Called before TensorFlow looks for GPUs,
// which prints many lines.
void ExpectGpu();

// The GPU of the context, after ExpectGpu. `placement` is TensorFlow's full name of the device. If `own_bytes` is not 0, our own
// allocator takes up to so many bytes for the tensors that our kernels make. Throws Failure if TensorFlow cannot use the GPU.
std::unique_ptr<Device> OpenGpu(TFE_Context* context, std::string* placement, Precision precision, size_t own_bytes);

}  // namespace hayate
