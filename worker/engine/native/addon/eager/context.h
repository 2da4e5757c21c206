// A TensorFlow eager context that addresses tensors by id. Independent of Node-API. Not thread-safe.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <unordered_map>
#include <variant>
#include <vector>

#include "eager/handles.h"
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
  // Thread count for custom CPU kernels.
  int threads = 1;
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

  // Copies `data` into a new tensor.
  TensorId Create(TF_DataType type, const std::vector<int64_t>& shape, const void* data, size_t bytes);

  // Allocates an uninitialized tensor.
  TensorId Allocate(TF_DataType type, const std::vector<int64_t>& shape);

  // Returns a view with a different shape.
  TensorId Alias(TensorId id, const std::vector<int64_t>& shape);

  // Runs an op. Consumed inputs are released first, even if the op fails, so that it can reuse their buffers. Outputs
  // never alias each other.
  std::vector<Output> Execute(const std::string& op, const std::vector<Attribute>& attributes,
                              const std::vector<TensorId>& inputs, const std::vector<bool>& consumed, int outputs);

  void Delete(TensorId id);

  Region Memory(TensorId id) const { return RegionOf(Find(id)); }
  TF_DataType Type(TensorId id) const;
  std::vector<int64_t> Shape(TensorId id) const;
  size_t Count() const { return tensors_.size(); }
  int threads() const { return threads_; }
  // Squared norms that one update accumulates for later ones; see host/formulas.h.
  double* norms() { return norms_; }

 private:
  TFE_TensorHandle* Find(TensorId id) const;
  TensorId Keep(TFE_TensorHandle* handle);

  TFE_Context* context_ = nullptr;
  const int threads_;
  double norms_[3] = {};
  std::unordered_map<TensorId, TFE_TensorHandle*> tensors_;
  TensorId next_ = 1;
};

}  // namespace hayate
