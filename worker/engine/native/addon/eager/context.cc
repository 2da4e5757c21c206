#include "eager/context.h"

#include <cstring>

#include "failure.h"
#include "eager/signals.h"

namespace hayate {
namespace {

void SetAttribute(TFE_Op* op, const Attribute& attribute) {
  const char* name = attribute.name.c_str();
  if (const auto* value = std::get_if<int64_t>(&attribute.value)) {
    TFE_OpSetAttrInt(op, name, *value);
  } else if (const auto* value = std::get_if<float>(&attribute.value)) {
    TFE_OpSetAttrFloat(op, name, *value);
  } else if (const auto* value = std::get_if<bool>(&attribute.value)) {
    TFE_OpSetAttrBool(op, name, *value ? 1 : 0);
  } else if (const auto* value = std::get_if<TypeValue>(&attribute.value)) {
    TFE_OpSetAttrType(op, name, value->type);
  } else if (const auto* value = std::get_if<std::string>(&attribute.value)) {
    TFE_OpSetAttrString(op, name, value->data(), value->size());
  } else if (const auto* value = std::get_if<std::vector<int64_t>>(&attribute.value)) {
    TFE_OpSetAttrIntList(op, name, value->data(), static_cast<int>(value->size()));
  }
}

}  // namespace

Context::Context(const ContextOptions& options) : threads_(options.threads) {
  const ScopedSignalBlock held;
  Status status;
  TFE_ContextOptions* contextOptions = TFE_NewContextOptions();
  if (!options.config.empty()) {
    TFE_ContextOptionsSetConfig(contextOptions, options.config.data(), options.config.size(), status);
  }
  if (status.ok()) context_ = TFE_NewContext(contextOptions, status);
  TFE_DeleteContextOptions(contextOptions);
  status.Check();
}

Context::~Context() {
  for (const auto& [id, handle] : tensors_) TFE_DeleteTensorHandle(handle);
  TFE_DeleteContext(context_);
}

TensorId Context::Keep(TFE_TensorHandle* handle) {
  const TensorId id = next_++;
  tensors_.emplace(id, handle);
  return id;
}

TFE_TensorHandle* Context::Find(TensorId id) const {
  const auto found = tensors_.find(id);
  if (found == tensors_.end()) ThrowInvalidArgument("there is no tensor " + std::to_string(id));
  return found->second;
}

TensorId Context::Allocate(TF_DataType type, const std::vector<int64_t>& shape) {
  return Keep(AllocateHandle(type, shape).release());
}

TensorId Context::Create(TF_DataType type, const std::vector<int64_t>& shape, const void* data, size_t bytes) {
  if (ElementsOf(shape) * ElementBytes(type) != bytes) ThrowInvalidArgument("the data size does not match the shape");
  Handle handle = AllocateHandle(type, shape);
  if (bytes > 0) std::memcpy(RegionOf(handle.get()).start, data, bytes);
  return Keep(handle.release());
}

TensorId Context::Alias(TensorId id, const std::vector<int64_t>& shape) {
  TFE_TensorHandle* handle = Find(id);
  Status status;
  const int64_t elements = TFE_TensorHandleNumElements(handle, status);
  status.Check();
  if (ElementsOf(shape) != static_cast<size_t>(elements))
    ThrowInvalidArgument("the shapes have different element counts");
  return Keep(ViewOf(handle, shape).release());
}

TF_DataType Context::Type(TensorId id) const { return TFE_TensorHandleDataType(Find(id)); }

std::vector<int64_t> Context::Shape(TensorId id) const { return ShapeOf(Find(id)); }

std::vector<Output> Context::Execute(const std::string& name, const std::vector<Attribute>& attributes,
                                     const std::vector<TensorId>& inputs, const std::vector<bool>& consumed,
                                     int outputs) {
  const ScopedSignalBlock held;
  std::vector<TFE_TensorHandle*> handles;
  std::vector<Region> regions;
  for (size_t at = 0; at < inputs.size(); at++) {
    handles.push_back(Find(inputs[at]));
    regions.push_back(RegionOf(handles.back()));
    for (size_t other = 0; other < at; other++) {
      if (inputs[other] == inputs[at] && (consumed[other] || consumed[at]))
        ThrowInvalidArgument("a consumed input is used twice");
    }
  }
  Status status;
  const std::unique_ptr<TFE_Op, DeleteOp> op(TFE_NewOp(context_, name.c_str(), status));
  status.Check(name);
  TFE_OpSetDevice(op.get(), "/device:CPU:0", status);
  status.Check(name);
  for (const Attribute& attribute : attributes) SetAttribute(op.get(), attribute);
  for (TFE_TensorHandle* handle : handles) {
    TFE_OpAddInput(op.get(), handle, status);
    status.Check(name);
  }
  for (size_t at = 0; at < inputs.size(); at++) {
    if (consumed[at]) Delete(inputs[at]);
  }
  std::vector<TFE_TensorHandle*> results(outputs + 1, nullptr);
  int output_count = outputs + 1;
  TFE_Execute(op.get(), results.data(), &output_count, status);
  status.Check(name);

  std::vector<Handle> owned;
  for (int at = 0; at < output_count; at++) owned.emplace_back(results[at]);
  if (output_count != outputs) ThrowInvalidArgument(name + " has " + std::to_string(output_count) + " outputs");
  std::vector<Output> kept;
  for (Handle& handle : owned) {
    const Region output_region = RegionOf(handle.get());
    int forwarded = -1;
    for (size_t at = 0; at < regions.size() && output_region.bytes > 0; at++) {
      const Region& region = regions[at];
      if (output_region.start < region.start || output_region.start >= region.start + region.bytes) continue;
      if (consumed[at]) {
        forwarded = static_cast<int>(at);
      } else {
        // Ops such as Slice and Split may alias their input, so make a copy.
        Handle own = AllocateHandle(TFE_TensorHandleDataType(handle.get()), ShapeOf(handle.get()));
        std::memcpy(RegionOf(own.get()).start, output_region.start, output_region.bytes);
        handle = std::move(own);
        forwarded = -1;
        break;
      }
    }
    kept.push_back({0, TFE_TensorHandleDataType(handle.get()), ShapeOf(handle.get()), forwarded});
  }
  for (size_t at = 0; at < owned.size(); at++) kept[at].id = Keep(owned[at].release());
  return kept;
}

void Context::Delete(TensorId id) {
  TFE_TensorHandle* handle = Find(id);
  tensors_.erase(id);
  TFE_DeleteTensorHandle(handle);
}

}  // namespace hayate
