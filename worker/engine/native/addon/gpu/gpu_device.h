// Tensors on an NVIDIA GPU. TensorFlow's C API does not expose the compute stream, the allocator, or tensor addresses
// without synchronization, so this file uses internals of the pinned TensorFlow version.
#pragma once

#include <array>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "gpu/cuda_driver.h"
#include "device.h"
#include "gpu/memory/allocator.h"
#include "gpu/clock.h"
#include "gpu/compute.h"
#include "gpu/all_reduce/all_reduce.h"
#include "gpu/copies.h"
#include "gpu/kernels/update_batches.h"
#include "tensorflow/c/eager/tfe_context_internal.h"
#include "tensorflow/c/eager/tfe_tensorhandle_internal.h"
#include "tensorflow/core/common_runtime/eager/context.h"
#include "tensorflow/core/common_runtime/eager/tensor_handle.h"
#include "tensorflow/core/framework/tensor.h"
#include "eager/handles.h"

namespace hayate {
class GpuDevice : public GpuCompute {
 public:
  GpuDevice(tensorflow::EagerContext* context, tensorflow::Device* device, cuda::Device gpu, cuda::Context cuda_context,
            cuda::Stream stream, Precision precision, OwnAllocator own)
      : GpuCompute(own == nullptr ? device->GetAllocator(tensorflow::AllocatorAttributes()) : own.get(), gpu, stream,
                   precision),
        driver_(cuda::Load()),
        cuda_context_(cuda_context),
        context_(context),
        device_(device),
        own_(std::move(own)),
        transfers_(stream),
        clock_(stream) {
    void* word = nullptr;
    cuda::Check(driver_.host_allocate(&word, sizeof(int), cuda::kHostPortable | cuda::kHostMapped), "allocating");
    bad_ = static_cast<int*>(word);
    *bad_ = 0;
    updates_ = std::make_unique<GpuUpdates>(kernels_, bad_);
  }

  ~GpuDevice() override {
    driver_.set_context(cuda_context_);
    driver_.stream_synchronize(stream_);
    driver_.host_free(bad_);
  }

  // Makes the CUDA context current on this thread.
  void Current() const { cuda::Check(driver_.set_context(cuda_context_), "setting the CUDA context"); }
  void Enter() override {
    Current();
    StartUpdates();
  }

  Region RegionOf(TFE_TensorHandle* handle) const override {
    const auto bytes = TensorOf(handle).tensor_data();
    return {const_cast<char*>(bytes.data()), bytes.size()};
  }

  bool IsOnDevice(TFE_TensorHandle* handle) const override { return Of(handle)->device() == device_; }

  TFE_TensorHandle* Allocate(TF_DataType type, const std::vector<int64_t>& shape) override {
    return Local(Make(type, shape), device_);
  }

  std::vector<TFE_TensorHandle*> AllocateTogether(int64_t length, size_t count) override {
    constexpr int64_t kAlignment = 64;  // in elements; matches the allocator
    const int64_t stride = (length + kAlignment - 1) / kAlignment * kAlignment;
    const tensorflow::Tensor base = Make(TF_FLOAT, {stride * static_cast<int64_t>(count)});
    std::vector<TFE_TensorHandle*> handles;
    for (size_t at = 0; at < count; at++) {
      const int64_t start = stride * static_cast<int64_t>(at);
      handles.push_back(Local(base.Slice(start, start + length), device_));
    }
    return handles;
  }

  TFE_TensorHandle* View(TFE_TensorHandle* handle, const std::vector<int64_t>& shape) override {
    const tensorflow::Tensor& base = TensorOf(handle);
    tensorflow::Tensor view(base.dtype());
    if (!view.CopyFrom(base, TensorShapeOf(shape))) ThrowInvalidArgument("the shapes have different element counts");
    return Local(std::move(view), Of(handle)->device());
  }

  void Fill(const Region& to, const void* from) override {
    Enter();
    transfers_.Fill(to, from);
  }
  void Copy(const Region& to, const char* from) override {
    Enter();
    const auto at = [](const char* memory) { return reinterpret_cast<cuda::Pointer>(memory); };
    cuda::Check(driver_.on_device(at(to.start), at(from), to.bytes, stream_), "copying on the GPU");
  }
  void Leave(TFE_TensorHandle* handle) override {
    if (!IsOnDevice(handle)) return;
    // Deferred updates may still read this buffer. Keep it until they launch, so that no earlier kernel reuses it.
    if (!updates_->IsEmpty()) held_.push_back(TensorOf(handle));
    Current();
    if (own_ != nullptr && !Owns(handle)) own_->memory().Watch();
  }
  void Read(const Region& from, void* to) override {
    Enter();
    transfers_.Read(from, to);
  }
  Ticket Send(const Region& from, void* to) override {
    Enter();
    return transfers_.Send(from, to);
  }
  bool Arrived(Ticket ticket) override {
    Current();
    return transfers_.Arrived(ticket);
  }
  void Wait(Ticket ticket) override {
    Current();
    transfers_.Wait(ticket);
  }
  void Pin(void* memory, size_t bytes) override {
    Current();
    transfers_.Pin(memory, bytes);
  }
  void Unpin(void* memory) override {
    Finish();
    transfers_.Unpin(memory);
  }
  GpuAllReduce& AllReduce() override {
    Enter();
    if (all_reduce_ == nullptr)
      all_reduce_ =
          std::make_unique<GpuAllReduce>(cuda_context_, stream_, kernels_, clock_, own_ ? &own_->memory() : nullptr);
    return *all_reduce_;
  }
  void Abandon() override { all_reduce_.reset(); }
  void Finish() override {
    Enter();
    cuda::Check(driver_.stream_synchronize(stream_), "waiting for the GPU");
  }

  // Defers the update until the next Flush at the latest. A gradient on the host is uploaded and applied immediately.
  bool Update(UpdateKind kind, const UpdateRule& rule, Updated memory, const float* host_sum, size_t length,
              int tag) override {
    if (length == 0) return true;
    if (host_sum == nullptr) {
      Current();
      updates_->Add({kind, rule, memory, length, tag});
      return true;
    }
    const tensorflow::Tensor copy = Make(TF_FLOAT, {static_cast<int64_t>(length)});
    transfers_.Fill({static_cast<char*>(copy.data()), copy.TotalBytes()}, host_sum);
    memory.sum = static_cast<const float*>(copy.data());
    updates_->Add({kind, rule, memory, length, tag});
    StartUpdates();
    return true;
  }
  void Flush() override {
    StartUpdates();
    if (own_ != nullptr) own_->memory().Watch();
  }

  int Failed() override {
    volatile int* const word = bad_;
    const int tag = *word;
    *word = 0;
    return tag;
  }

  size_t Mark() override {
    Enter();
    return clock_.Mark();
  }
  double Between(size_t from, size_t to) override { return clock_.Between(from, to); }
  void ClearMarks() override { clock_.Clear(); }

  MemoryStatistics Statistics() const override {
    return own_ == nullptr ? StatisticsOf(allocator_, false) : own_->memory().Statistics();
  }
  void ResetPeak() override {
    if (own_ == nullptr) {
      (void)allocator_->ClearStats();
      return;
    }
    own_->memory().Forget();
  }
  void Trim() override {
    if (own_ == nullptr || (all_reduce_ != nullptr && all_reduce_->HasWindows())) return;
    Finish();
    own_->memory().Trim();
  }

 protected:
  // Whether the tensor comes from the custom allocator.
  bool Owns(TFE_TensorHandle* handle) const { return own_ != nullptr && own_->memory().Holds(RegionOf(handle).start); }

 private:
  static tensorflow::TensorHandle* Of(TFE_TensorHandle* handle) {
    return tensorflow::TensorHandleFromInterface(tensorflow::unwrap(handle));
  }

  static const tensorflow::Tensor& TensorOf(TFE_TensorHandle* handle) {
    const tensorflow::Tensor* tensor = nullptr;
    const absl::Status status = Of(handle)->Tensor(&tensor);
    if (!status.ok()) throw Failure(static_cast<TF_Code>(status.code()), std::string(status.message()));
    return *tensor;
  }

  static tensorflow::TensorShape TensorShapeOf(const std::vector<int64_t>& sizes) {
    tensorflow::TensorShape shape;
    for (const int64_t size : sizes) shape.AddDim(size);
    return shape;
  }

  void StartUpdates() {
    if (!updates_->IsEmpty()) {
      Current();
      updates_->Start();
    }
    held_.clear();
  }

  TFE_TensorHandle* Local(tensorflow::Tensor tensor, tensorflow::Device* device) const {
    return tensorflow::wrap(tensorflow::TensorHandle::CreateLocalHandle(std::move(tensor), device, device_, context_));
  }

  // Launches deferred updates first, to release the buffers they retain.
  tensorflow::Tensor Make(TF_DataType type, const std::vector<int64_t>& shape) {
    Enter();
    const size_t bytes = ElementsOf(shape) * ElementBytes(type);
    const tensorflow::AllocationAttributes once(/*retry_on_failure=*/false, /*allocation_will_be_logged=*/false,
                                                nullptr);
    tensorflow::Tensor tensor(allocator_, static_cast<tensorflow::DataType>(type), TensorShapeOf(shape), once);
    if (bytes > 0 && !tensor.IsInitialized()) {
      throw Failure(TF_RESOURCE_EXHAUSTED, "no memory on the GPU for " + std::to_string(bytes) + " bytes");
    }
    return tensor;
  }

  const cuda::Driver& driver_;
  const cuda::Context cuda_context_;
  tensorflow::EagerContext* const context_;
  tensorflow::Device* const device_;
  const OwnAllocator own_;  // destroyed last
  GpuTransfers transfers_;
  std::unique_ptr<GpuUpdates> updates_;
  std::vector<tensorflow::Tensor> held_;
  GpuClock clock_;
  std::unique_ptr<GpuAllReduce> all_reduce_;
  int* bad_ = nullptr;
};

}  // namespace hayate
