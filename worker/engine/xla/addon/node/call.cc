#include "node/call.h"

namespace hayate {
namespace {

const char* NameOf(Code code) {
  switch (code) {
    case Code::kCancelled:
      return "CANCELLED";
    case Code::kInvalidArgument:
      return "INVALID_ARGUMENT";
    case Code::kDeadlineExceeded:
      return "DEADLINE_EXCEEDED";
    case Code::kResourceExhausted:
      return "RESOURCE_EXHAUSTED";
    case Code::kFailedPrecondition:
      return "FAILED_PRECONDITION";
    case Code::kAborted:
      return "ABORTED";
    case Code::kUnavailable:
      return "UNAVAILABLE";
    default:
      return "INTERNAL";
  }
}

Napi::Error ErrorOf(Napi::Env env, Code code, const std::string& message) {
  Napi::Error error = Napi::Error::New(env, message);
  // This call fails if the worker thread is terminating. That failure is harmless, so ignore the returned status.
  napi_set_named_property(env, error.Value(), "code", Napi::String::New(env, NameOf(code)));
  return error;
}

}  // namespace

void RethrowToJavaScript(Napi::Env env) {
  try {
    throw;
  } catch (const Failure& failure) {
    throw ErrorOf(env, failure.code, failure.what());
  } catch (const Napi::Error&) {
    throw;
  } catch (const std::bad_alloc&) {
    throw ErrorOf(env, Code::kResourceExhausted, "out of host memory");
  } catch (const std::exception& error) {
    throw ErrorOf(env, Code::kInternal, error.what());
  }
}

}  // namespace hayate
