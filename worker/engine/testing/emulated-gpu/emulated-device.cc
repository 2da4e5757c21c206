// The device of an addon for GPUs on a machine without one, for emulate.ts. Takes the place of gpu/cuda_driver.cc,
// gpu/open.cc and gpu/all_reduce/nccl.cc. Memory of the emulated GPU is that of the host, and convolutions are computed
// by their definition. Ops of TensorFlow run on the CPU, at once, after everything that was enqueued before.
#include <cstdlib>
#include <string>

#include "gpu/gpu_device.h"
#include "emulated_memory.h"
#include "emulated_nccl.h"

namespace hayate {
namespace cuda {

Driver Emulated() {
  Driver d = emulated::MemoryDriver();
  d.init = [](unsigned) { return 0; };
  d.device_count = [](int* count) { return *count = 1, 0; };
  d.primary_context = [](Context* context, Device) { return *context = nullptr, 0; };
  d.release_context = [](Device) { return 0; };
  return d;
}

}  // namespace cuda

namespace {

// Algorithm 1 goes through the images in reverse order, so the gradients of filters have other bits.
void ConvolveByDefinition(const Convolution& c, const ConvolutionTensors& t, int64_t algorithm) {
  const auto image = [&](int64_t n, int64_t y, int64_t x, int64_t k) -> float& {
    return t.image[c.channels_first ? ((n * c.in_channels + k) * c.in_height + y) * c.in_width + x
                                    : ((n * c.in_height + y) * c.in_width + x) * c.in_channels + k];
  };
  const auto upstream = [&](int64_t n, int64_t y, int64_t x, int64_t o) -> float& {
    return t.upstream[c.channels_first ? ((n * c.out_channels + o) * c.out_height + y) * c.out_width + x
                                       : ((n * c.out_height + y) * c.out_width + x) * c.out_channels + o];
  };
  const auto filter = [&](int64_t o, int64_t y, int64_t x, int64_t k) -> float& {
    return t.filter[c.channels_first ? ((o * c.in_channels + k) * c.filter_height + y) * c.filter_width + x
                                     : ((o * c.filter_height + y) * c.filter_width + x) * c.in_channels + k];
  };
  if (c.product == Product::kForward) std::fill_n(t.upstream, c.UpstreamElements(), 0.0f);
  if (c.product == Product::kInputGradient) std::fill_n(t.image, c.ImageElements(), 0.0f);
  if (c.product == Product::kFilterGradient) std::fill_n(t.filter, c.FilterElements(), 0.0f);
  const auto pair = [&](int64_t n, int64_t oy, int64_t ox, int64_t fy, int64_t fx) {
    const int64_t y = oy * c.stride_height + fy * c.dilation_height - c.top;
    const int64_t x = ox * c.stride_width + fx * c.dilation_width - c.left;
    if (y < 0 || x < 0 || y >= c.in_height || x >= c.in_width) return;
    for (int64_t o = 0; o < c.out_channels; o++) {
      for (int64_t k = 0; k < c.in_channels; k++) {
        float &i = image(n, y, x, k), &u = upstream(n, oy, ox, o), &f = filter(o, fy, fx, k);
        if (c.product == Product::kForward) u += i * f;
        if (c.product == Product::kInputGradient) i += u * f;
        if (c.product == Product::kFilterGradient) f += u * i;
      }
    }
  };
  for (int64_t sample = 0; sample < c.batch; sample++) {
    const int64_t n = algorithm == 1 ? c.batch - 1 - sample : sample;
    for (int64_t oy = 0; oy < c.out_height; oy++) {
      for (int64_t ox = 0; ox < c.out_width; ox++) {
        for (int64_t at = 0; at < c.filter_height * c.filter_width; at++) {
          pair(n, oy, ox, at / c.filter_width, at % c.filter_width);
        }
      }
    }
  }
}

void MultiplyByDefinition(const MatrixProduct& p, const float* a, const float* b, float* result) {
  for (int64_t i = 0; i < p.rows; i++) {
    for (int64_t j = 0; j < p.columns; j++) {
      float sum = 0;
      for (int64_t k = 0; k < p.inner; k++) {
        sum += a[p.transpose_a ? k * p.rows + i : i * p.inner + k] *
               b[p.transpose_b ? j * p.inner + k : k * p.columns + j];
      }
      result[i * p.columns + j] = sum;
    }
  }
}

class EmulatedDevice : public GpuDevice {
 public:
  using GpuDevice::GpuDevice;

  // Each device that is opened measures the other one of the two algorithms as the faster. For the first device, the
  // environment variable EMULATED_GPU_FASTEST says which one, 0 or 1.
  void Measure(Precision precision) {
    const char* const first = std::getenv("EMULATED_GPU_FASTEST");
    static int64_t opened = first == nullptr ? 0 : std::atoi(first);
    fastest_ = precision.deterministic ? 0 : opened++ % 2;
  }

  bool IsOnDevice(TFE_TensorHandle*) const override { return true; }
  void Flush() override {
    GpuDevice::Flush();
    cuda::Load().stream_synchronize(stream_);
  }
  // Tensors of the CPU are released at once.
  void Leave(TFE_TensorHandle* handle) override {
    if (!Owns(handle)) {
      Enter();
      emulated::AdvanceUntil([this] { return emulated::Of(stream_)->ops.empty(); });
    }
    GpuDevice::Leave(handle);
  }

  std::string Convolver() override { return "an emulated GPU"; }
  std::vector<Cost> Algorithms(const Convolution&) override { return {{1, 4096, fastest_}, {2, 0, 1 - fastest_}}; }
  bool Convolve(const Convolution& convolution, const ConvolutionTensors& tensors, int64_t algorithm) override {
    Enter();
    const int64_t chosen = algorithm == kFastest ? fastest_ : algorithm;
    emulated::Add(stream_, [=] { ConvolveByDefinition(convolution, tensors, chosen); });
    return true;
  }
  bool Multiply(const MatrixProduct& product, const float* a, const float* b, float* result) override {
    Enter();
    emulated::Add(stream_, [=] { MultiplyByDefinition(product, a, b, result); });
    return true;
  }

 private:
  int64_t fastest_ = 0;
};

}  // namespace

void ExpectGpu() {}

std::unique_ptr<Device> OpenGpu(TFE_Context* context, std::string* placement, Precision precision, size_t own_bytes) {
  if (own_bytes == 0) ThrowInvalidArgument("an emulated GPU has memory of our own alone: HAYATE_GPU_ALLOCATOR=own");
  *placement = "/job:localhost/replica:0/task:0/device:CPU:0";
  tensorflow::EagerContext* const eager = tensorflow::ContextFromInterface(tensorflow::unwrap(context));
  tensorflow::Device* device = nullptr;
  if (!eager->FindDeviceFromName(placement->c_str(), &device).ok()) ThrowInvalidArgument("TensorFlow has no CPU");
  cuda::Stream stream = nullptr;
  cuda::Load().stream_create(&stream, 0, 0);
  tensorflow::Allocator* const theirs = device->GetAllocator(tensorflow::AllocatorAttributes());
  OwnAllocator own(new GpuAllocator(theirs, cuda::Load(), 0, own_bytes));
  auto made = std::make_unique<EmulatedDevice>(eager, device, 0, nullptr, stream, precision, std::move(own));
  made->Measure(precision);
  return made;
}

}  // namespace hayate
