// Smart pointers for the objects of TensorFlow's C API.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "failure.h"
#include "tensorflow/c/c_api.h"
#include "tensorflow/c/eager/c_api.h"

namespace hayate {

class Status {
 public:
  ~Status() { TF_DeleteStatus(status_); }
  operator TF_Status*() { return status_; }
  bool ok() const { return TF_GetCode(status_) == TF_OK; }
  void Check(const std::string& op = "") const {
    if (!ok()) throw Failure(TF_GetCode(status_), TF_Message(status_), op);
  }

 private:
  TF_Status* const status_ = TF_NewStatus();
};

struct DeleteTensor {
  void operator()(TF_Tensor* tensor) const { TF_DeleteTensor(tensor); }
};
using Tensor = std::unique_ptr<TF_Tensor, DeleteTensor>;

struct DeleteHandle {
  void operator()(TFE_TensorHandle* handle) const { TFE_DeleteTensorHandle(handle); }
};
using Handle = std::unique_ptr<TFE_TensorHandle, DeleteHandle>;

struct DeleteOp {
  void operator()(TFE_Op* op) const { TFE_DeleteOp(op); }
};

size_t ElementsOf(const std::vector<int64_t>& shape);
// Throws Failure for element types that no typed array can hold.
size_t ElementBytes(TF_DataType type);
std::vector<int64_t> ShapeOf(TFE_TensorHandle* handle);

struct Region {
  char* start;
  size_t bytes;
};
Region RegionOf(TFE_TensorHandle* handle);

// Allocates an uninitialized tensor.
Handle AllocateHandle(TF_DataType type, const std::vector<int64_t>& shape);
// Returns a view with a different shape.
Handle ViewOf(TFE_TensorHandle* handle, const std::vector<int64_t>& shape);

}  // namespace hayate
