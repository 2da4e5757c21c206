#include "eager/handles.h"

#include "tensorflow/c/eager/c_api_experimental.h"

namespace hayate {
namespace {

Handle HandleOf(const Tensor& tensor) {
  Status status;
  Handle handle(TFE_NewTensorHandle(tensor.get(), status));
  status.Check();
  return handle;
}

}  // namespace

size_t ElementsOf(const std::vector<int64_t>& shape) {
  if (shape.size() > 254) ThrowInvalidArgument("a tensor has at most 254 axes");
  size_t elements = 1;
  for (const int64_t size : shape) {
    if (size < 0) ThrowInvalidArgument("the size of an axis is negative");
    if (size != 0 && elements > (size_t{1} << 46) / static_cast<size_t>(size))
      ThrowInvalidArgument("the shape is too large");
    elements *= static_cast<size_t>(size);
  }
  return elements;
}

size_t ElementBytes(TF_DataType type) {
  switch (type) {
    case TF_FLOAT:
    case TF_INT32:
    case TF_BOOL:
    case TF_UINT8:
    case TF_INT64:
    case TF_HALF:
    case TF_BFLOAT16:
      return TF_DataTypeSize(type);
    default:
      ThrowInvalidArgument("this element type cannot be copied to or from the host");
  }
}

std::vector<int64_t> ShapeOf(TFE_TensorHandle* handle) {
  Status status;
  const int axes = TFE_TensorHandleNumDims(handle, status);
  status.Check();
  std::vector<int64_t> shape(axes);
  for (int axis = 0; axis < axes; axis++) {
    shape[axis] = TFE_TensorHandleDim(handle, axis, status);
    status.Check();
  }
  return shape;
}

Region RegionOf(TFE_TensorHandle* handle) {
  Status status;
  const int64_t elements = TFE_TensorHandleNumElements(handle, status);
  status.Check();
  const size_t bytes = static_cast<size_t>(elements) * ElementBytes(TFE_TensorHandleDataType(handle));
  char* const start = static_cast<char*>(TFE_TensorHandleDevicePointer(handle, status));
  status.Check();
  return {start, bytes};
}

Handle AllocateHandle(TF_DataType type, const std::vector<int64_t>& shape) {
  const size_t bytes = ElementsOf(shape) * ElementBytes(type);
  const Tensor tensor(TF_AllocateTensor(type, shape.data(), static_cast<int>(shape.size()), bytes));
  if (tensor == nullptr || (bytes > 0 && TF_TensorData(tensor.get()) == nullptr)) {
    throw Failure(TF_RESOURCE_EXHAUSTED, "no memory for " + std::to_string(bytes) + " bytes");
  }
  return HandleOf(tensor);
}

Handle ViewOf(TFE_TensorHandle* handle, const std::vector<int64_t>& shape) {
  Status status;
  const Tensor base(TFE_TensorHandleResolve(handle, status));  // zero-copy for host tensors
  status.Check();
  const Tensor view(TF_AllocateTensor(TF_FLOAT, nullptr, 0, sizeof(float)));
  const TF_DataType type = TF_TensorType(base.get());
  TF_TensorBitcastFrom(base.get(), type, view.get(), shape.data(), static_cast<int>(shape.size()), status);
  status.Check();
  return HandleOf(view);
}

}  // namespace hayate
