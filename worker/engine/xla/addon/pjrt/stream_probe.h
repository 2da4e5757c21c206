// PJRT has no API that returns XLA's compute stream, but XLA passes the stream to FFI handlers. The custom call
// `hayate_stream_probe` is an FFI handler that records the stream.
#pragma once

#include "cuda/driver.h"
#include "pjrt_c_api.h"

namespace hayate {

PJRT_Error* RegisterStreamProbe(const PJRT_Extension_Base* ffi_extension);

// Returns the compute stream that `hayate_stream_probe` recorded. Throws Failure if the probe did not run on this
// thread, because PJRT's Execute might then return before it has enqueued its kernels. A CUDA event that is recorded
// after Execute could then complete before those kernels have run.
cuda::Stream TakeProbedStream();

}  // namespace hayate
