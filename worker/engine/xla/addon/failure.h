// The addon's exception type. node/call.h converts it to a JavaScript error.
#pragma once

#include <stdexcept>
#include <string>

namespace hayate {

// absl::StatusCode, which PJRT also uses.
enum class Code {
  kOk = 0,
  kCancelled = 1,
  kInvalidArgument = 3,
  kDeadlineExceeded = 4,
  kResourceExhausted = 8,
  kFailedPrecondition = 9,
  kAborted = 10,
  kInternal = 13,
  kUnavailable = 14,
};

class Failure : public std::runtime_error {
 public:
  Failure(Code code, const std::string& message) : std::runtime_error(message), code(code) {}

  const Code code;
};

[[noreturn]] inline void ThrowInvalidArgument(const std::string& message) {
  throw Failure(Code::kInvalidArgument, message);
}

}  // namespace hayate
