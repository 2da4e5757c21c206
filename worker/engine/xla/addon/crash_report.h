#pragma once

#include <string>

namespace hayate {

// From now on, a SIGSEGV, SIGBUS, SIGILL, SIGFPE or SIGABRT on any thread writes a termination message with that
// thread's stack trace to `termination_log`, and the trace to stderr. The signal then ends the process as usual.
void ReportCrashes(const std::string& termination_log, int rank);

}  // namespace hayate
