#include "node/call.h"
#include "device.h"
#include "failure.h"

namespace hayate {

void ExpectGpu() { throw Failure(TF_UNIMPLEMENTED, "this engine was built without GPU support"); }

std::unique_ptr<Device> OpenGpu(TFE_Context*, std::string*, Precision, size_t) {
  ExpectGpu();
  return nullptr;
}

Functions AllReduceFunctions() { return {}; }

}  // namespace hayate
