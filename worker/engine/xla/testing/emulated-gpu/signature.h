// Reads the signature of a StableHLO module's `@main`, in the form in which Hayate writes it.
#pragma once

#include <functional>
#include <map>
#include <numeric>
#include <string_view>
#include <vector>

#include "faults.h"
#include "pjrt_c_api.h"

namespace emulated {

struct ElementType {
  std::string_view name;
  PJRT_Buffer_Type type;
  size_t bytes;
};

inline constexpr ElementType kElementTypes[] = {
    {"f32", PJRT_Buffer_Type_F32, 4},           {"bf16", PJRT_Buffer_Type_BF16, 2}, {"i32", PJRT_Buffer_Type_S32, 4},
    {"ui32", PJRT_Buffer_Type_U32, 4},          {"ui8", PJRT_Buffer_Type_U8, 1},    {"i1", PJRT_Buffer_Type_PRED, 1},
    {"f8E4M3FN", PJRT_Buffer_Type_F8E4M3FN, 1},
};

struct TensorType {
  PJRT_Buffer_Type element;
  std::vector<int64_t> shape;

  size_t bytes() const {
    for (const ElementType& known : kElementTypes) {
      if (known.type == element) return std::accumulate(shape.begin(), shape.end(), known.bytes, std::multiplies());
    }
    Reject("element type " + std::to_string(element));
  }
};

struct Signature {
  std::vector<TensorType> parameters, results;
  // By result, the parameter whose memory it takes over.
  std::map<size_t, size_t> donors;
};

// `text` is what follows `tensor<`, such as `2x3xf32>`.
inline TensorType ParseTensorType(std::string_view text) {
  TensorType tensor;
  for (; std::isdigit(text.front()); text.remove_prefix(text.find('x') + 1))
    tensor.shape.push_back(std::atoll(text.data()));
  const std::string_view name = text.substr(0, text.find('>'));
  for (const ElementType& known : kElementTypes) {
    if (known.name == name) return tensor.element = known.type, tensor;
  }
  Reject("element type " + std::string(name));
}

// `module` must have compiled.
inline Signature ParseSignature(std::string_view module) {
  constexpr std::string_view kTensor = "tensor<", kDonation = "tf.aliasing_output = ";
  Signature signature;
  bool is_in_parameters = true;
  for (module.remove_prefix(module.find("@main(")); is_in_parameters || module.front() != '{';
       module.remove_prefix(1)) {
    if (module.front() == ')') is_in_parameters = false;
    auto& tensors = is_in_parameters ? signature.parameters : signature.results;
    if (module.starts_with(kTensor)) tensors.push_back(ParseTensorType(module.substr(kTensor.size())));
    if (module.starts_with(kDonation)) signature.donors[std::atoi(&module[kDonation.size()])] = tensors.size() - 1;
  }
  return signature;
}

// The operands and then the result of each matmul and convolution, from the function type that ends the op.
inline std::vector<std::vector<TensorType>> ParseAutotunedOps(std::string_view module) {
  constexpr std::string_view kTensor = "tensor<";
  std::vector<std::vector<TensorType>> ops;
  for (const std::string_view name : {"stablehlo.dot_general", "stablehlo.convolution"}) {
    for (size_t at = module.find(name); at != module.npos; at = module.find(name, at + 1)) {
      std::string_view types = module.substr(module.find(": (", at));
      types = types.substr(0, types.find('\n'));
      auto& tensors = ops.emplace_back();
      while (types.find(kTensor) != types.npos) {
        types.remove_prefix(types.find(kTensor) + kTensor.size());
        tensors.push_back(ParseTensorType(types));
      }
    }
  }
  return ops;
}

}  // namespace emulated
