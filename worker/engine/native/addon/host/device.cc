#include <chrono>
#include <cstring>

#include "device.h"
#include "tensorflow/c/eager/c_api_experimental.h"
#include "eager/handles.h"

namespace hayate {
namespace {

// All calls are synchronous.
class HostDevice : public Device {
 public:
  explicit HostDevice(int threads) : threads_(threads) {}

  Region RegionOf(TFE_TensorHandle* handle) const override {
    Status status;
    const size_t bytes = BytesOf(handle);
    char* const start = static_cast<char*>(TFE_TensorHandleDevicePointer(handle, status));
    status.Check();
    return {start, bytes};
  }

  bool IsOnDevice(TFE_TensorHandle*) const override { return true; }

  TFE_TensorHandle* Allocate(TF_DataType type, const std::vector<int64_t>& shape) override {
    const size_t bytes = ElementsOf(shape) * ElementBytes(type);
    const Tensor tensor(TF_AllocateTensor(type, shape.data(), static_cast<int>(shape.size()), bytes));
    if (tensor == nullptr || (bytes > 0 && TF_TensorData(tensor.get()) == nullptr)) {
      throw Failure(TF_RESOURCE_EXHAUSTED, "no memory for " + std::to_string(bytes) + " bytes");
    }
    return HandleOf(tensor.get());
  }

  std::vector<TFE_TensorHandle*> AllocateTogether(int64_t length, size_t count) override {
    std::vector<TFE_TensorHandle*> handles;
    for (size_t at = 0; at < count; at++) handles.push_back(Allocate(TF_FLOAT, {length}));
    return handles;
  }

  TFE_TensorHandle* View(TFE_TensorHandle* handle, const std::vector<int64_t>& shape) override {
    Status status;
    const Tensor base(TFE_TensorHandleResolve(handle, status));  // zero-copy for host tensors
    status.Check();
    const Tensor view(TF_AllocateTensor(TF_FLOAT, nullptr, 0, sizeof(float)));
    const TF_DataType type = TF_TensorType(base.get());
    TF_TensorBitcastFrom(base.get(), type, view.get(), shape.data(), static_cast<int>(shape.size()), status);
    status.Check();
    return HandleOf(view.get());
  }

  void Fill(const Region& to, const void* from) override { std::memcpy(to.start, from, to.bytes); }
  void Copy(const Region& to, const char* from) override { std::memcpy(to.start, from, to.bytes); }
  void Read(const Region& from, void* to) override { std::memcpy(to, from.start, from.bytes); }

  bool Update(UpdateKind kind, const UpdateRule& rule, Updated memory, const float* host_sum, size_t length,
              int) override {
    if (host_sum != nullptr) memory.sum = host_sum;
    return hayate::Update(kind, rule, memory, length, norms_);
  }
  int Failed() override { return 0; }

  void MaxPool(const Window& window, const float* image, float* target) override {
    hayate::MaxPool(window, image, target, threads_);
  }
  void MaxPoolGrad(const Window& window, const float* image, const float* dy, float* target, float floor) override {
    hayate::MaxPoolGrad(window, image, dy, target, floor, threads_);
  }
  void SmallConvolution(const Window& window, int64_t out_channels, const float* x, const float* filter,
                        const float* bias, bool relu, float* y) override {
    hayate::Convolve(window, out_channels, x, filter, bias, relu, y, threads_);
  }
  void SmallConvolutionInputGrad(const Window& window, int64_t out_channels, const float* dy, const float* filter,
                                 float* dx) override {
    hayate::ConvolveInputGrad(window, out_channels, dy, filter, dx, threads_);
  }
  void SmallConvolutionFilterGrad(const Window& window, int64_t out_channels, const float* x, const float* dy,
                                  float* target) override {
    hayate::ConvolveFilterGrad(window, out_channels, x, dy, target, threads_);
  }

  size_t Mark() override {
    marks_.push_back(std::chrono::steady_clock::now());
    return marks_.size() - 1;
  }
  double Between(size_t from, size_t to) override {
    if (from >= marks_.size() || to >= marks_.size()) ThrowInvalidArgument("unknown timing mark");
    return std::chrono::duration<double, std::milli>(marks_[to] - marks_[from]).count();
  }
  void ClearMarks() override { marks_.clear(); }

  MemoryStatistics Statistics() const override { return {}; }
  void ResetPeak() override {}

 private:
  static TFE_TensorHandle* HandleOf(TF_Tensor* tensor) {
    Status status;
    TFE_TensorHandle* const handle = TFE_NewTensorHandle(tensor, status);
    status.Check();
    return handle;
  }

  const int threads_;
  double norms_[3] = {};
  std::vector<std::chrono::steady_clock::time_point> marks_;
};

}  // namespace

std::unique_ptr<Device> OpenHost(int threads) { return std::make_unique<HostDevice>(threads); }

}  // namespace hayate
