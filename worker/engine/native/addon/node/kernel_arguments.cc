#include "node/kernel_arguments.h"

namespace hayate {

float* Floats(Context& context, TensorId id, size_t length) {
  const Region region = context.Memory(id);
  if (context.Type(id) != TF_FLOAT || region.bytes != length * sizeof(float)) {
    ThrowInvalidArgument("the tensor is not float32 or has the wrong length");
  }
  return reinterpret_cast<float*>(region.start);
}

Result::Result(Context& context, const std::vector<int64_t>& shape)
    : context_(context),
      id_(context.Allocate(TF_FLOAT, shape)),
      numbers_(reinterpret_cast<float*>(context.Memory(id_).start)) {}

Result::~Result() {
  if (id_ != 0) context_.Delete(id_);
}

std::vector<int64_t> SizeOf(const Call& call, size_t at) {
  const std::vector<int64_t> size = Integers(call[at]);
  if (size.size() != 2) ThrowInvalidArgument("a size must be [height, width]");
  for (const int64_t side : size) {
    if (side < 0 || side >= INT32_MAX) ThrowInvalidArgument("the size is out of range");
  }
  return size;
}

Window WindowOf(const Call& call, size_t at, const std::vector<int64_t>& in, const std::vector<int64_t>& out) {
  const std::vector<int64_t> n = Integers(call[at]);
  if (in.size() != 4 || out.size() != 4 || in[0] != out[0]) ThrowInvalidArgument("the images do not match");
  if (n.size() != 6 || in[1] * in[2] >= INT32_MAX)
    ThrowInvalidArgument("the window is incomplete or the image too large");
  for (size_t i = 0; i < n.size(); i++) {
    if (n[i] < (i < 4 ? 1 : 0) || n[i] >= INT32_MAX) ThrowInvalidArgument("the window is out of range");
  }
  return {in[0], in[1], in[2], in[3], out[1], out[2], n[0], n[1], n[2], n[3], n[4], n[5]};
}

}  // namespace hayate
