// A TensorFlow eager context that addresses tensors by id. Independent of Node-API. Not thread-safe.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <unordered_map>
#include <variant>
#include <vector>

#include "device.h"
#include "tensorflow/c/c_api.h"
#include "tensorflow/c/eager/c_api.h"

namespace hayate {

using TensorId = int64_t;

struct TypeValue {
  TF_DataType type;
};

struct Attribute {
  std::string name;
  std::variant<int64_t, float, bool, TypeValue, std::string, std::vector<int64_t>> value;
};

struct ContextOptions {
  // A serialized tensorflow.ConfigProto, or empty.
  std::string config;
  // Full TensorFlow device name. Empty selects the CPU without custom kernels.
  std::string device;
  // Thread count for custom CPU kernels.
  int threads = 1;
  // GPU only.
  Precision precision{false, false};
  // GPU only; see OpenGpu.
  size_t own_bytes = 0;
};

struct Output {
  TensorId id;
  TF_DataType type;
  std::vector<int64_t> shape;
  // Index of the consumed input whose buffer this output reuses, or -1.
  int forwarded;
};

class Context {
 public:
  explicit Context(const ContextOptions& options);
  ~Context();
  Context(const Context&) = delete;
  Context& operator=(const Context&) = delete;

  // Copies `data` into a new tensor. `on_host` is for arguments that ops read on the host.
  TensorId Create(TF_DataType type, const std::vector<int64_t>& shape, const void* data, size_t bytes, bool on_host);

  // Allocates an uninitialized tensor.
  TensorId Allocate(TF_DataType type, const std::vector<int64_t>& shape);

  // See Device::AllocateTogether.
  std::vector<TensorId> AllocateTogether(int64_t length, size_t count);

  // Returns a view with a different shape.
  TensorId Alias(TensorId id, const std::vector<int64_t>& shape);

  // Runs an op. Consumed inputs are released first, even if the op fails, so that it can reuse their buffers. Outputs
  // never alias each other.
  std::vector<Output> Execute(const std::string& op, const std::vector<Attribute>& attributes,
                              const std::vector<TensorId>& inputs, const std::vector<bool>& consumed, int outputs);

  void Delete(TensorId id);

  // See Device::IsOnDevice.
  bool IsOnDevice(TensorId id) const { return device_->IsOnDevice(Find(id)); }
  Region Memory(TensorId id) const { return RegionOf(Find(id)); }
  // Synchronously copies a tensor to the host.
  void Read(TensorId id, void* to) const;
  // Copies `bytes` bytes from byte offset `skipped`; see Device::Send. The range must be in bounds.
  Ticket Send(TensorId id, size_t skipped, size_t bytes, void* to) const;
  // Registers a convolution descriptor and returns its id.
  size_t Prepare(const Convolution& convolution);
  const Convolution& Prepared(size_t number) const;
  TF_DataType Type(TensorId id) const;
  std::vector<int64_t> Shape(TensorId id) const;
  size_t Count() const { return tensors_.size(); }
  Device& device() const { return *device_; }

 private:
  TFE_TensorHandle* Find(TensorId id) const;
  TensorId Keep(TFE_TensorHandle* handle);
  // The device that a handle's memory is on.
  Device& DeviceOf(TFE_TensorHandle* handle) const;
  Region RegionOf(TFE_TensorHandle* handle) const { return device_->RegionOf(handle); }

  TFE_Context* context_ = nullptr;
  std::string placement_;
  std::unique_ptr<Device> host_;
  std::unique_ptr<Device> gpu_;
  Device* device_ = nullptr;
  std::vector<Convolution> convolutions_;
  std::unordered_map<TensorId, TFE_TensorHandle*> tensors_;
  TensorId next_ = 1;
};

}  // namespace hayate
