// PJRT does not expose XLA's compute stream, but passes it to FFI handlers. The custom call `hayate_stream_probe`
// records it.
#pragma once

#include "cuda/driver.h"
#include "pjrt_c_api.h"

namespace hayate {

PJRT_Error* RegisterStreamProbe(const PJRT_Extension_Base* ffi_extension);

// Returns XLA's compute stream, as the probe recorded it. Throws Failure unless the probe ran on this thread. That
// proves that Execute enqueues its work before it returns, which the ordering of events relies on.
cuda::Stream TakeProbedStream();

}  // namespace hayate
