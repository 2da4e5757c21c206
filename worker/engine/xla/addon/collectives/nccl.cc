#include "collectives/nccl.h"

#include "dynamic_library.h"
#include "environment.h"
#include "failure.h"

namespace hayate::nccl {
namespace {

// Require NCCL 2.26. Older versions ignore NCCL_LAUNCH_ORDER_IMPLICIT, so concurrent communicators could deadlock.
constexpr int kOldest = 22600;

Library FindAll(const std::string& name) {
  // Make NCCL calls nonblocking, so that they can be aborted if a rank is lost. The environment variable takes
  // precedence over Config::blocking, so it must be set too.
  SetEnvironment("NCCL_COMM_BLOCKING", "0");
  const DynamicLibrary library(name, "NCCL");
  Library l{};
  library.Find("ncclGetVersion", &l.version);
  if (const int found = VersionOf(l); found < kOldest) {
    Dl_info file{};
    dladdr(reinterpret_cast<void*>(l.version), &file);
    throw Failure(Code::kFailedPrecondition, "NCCL " + VersionText(found) + " is too old, " + VersionText(kOldest) +
                                                 " or newer is needed: " + file.dli_fname);
  }
  library.Find("ncclGetErrorString", &l.error_text);
  library.Find("ncclGetLastError", &l.last_error);
  library.Find("ncclGetUniqueId", &l.unique_id);
  library.Find("ncclCommInitRankConfig", &l.connect);
  library.Find("ncclCommGetAsyncError", &l.state);
  library.Find("ncclCommAbort", &l.abort);
  library.Find("ncclAllReduce", &l.all_reduce);
  library.Find("ncclReduceScatter", &l.reduce_scatter);
  library.Find("ncclAllGather", &l.all_gather);
  library.Find("ncclBroadcast", &l.broadcast);
  library.Find("ncclGroupStart", &l.group_start);
  library.Find("ncclGroupEnd", &l.group_end);
  library.Find("ncclSend", &l.send);
  library.Find("ncclRecv", &l.receive);
  library.Find("ncclCommSplit", &l.split);
  return l;
}

}  // namespace

const Library& Load(const std::string& file) {
  static const Library library = FindAll(file);
  return library;
}

}  // namespace hayate::nccl
