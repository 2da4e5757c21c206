// The functions of NCCL that the exchange needs. They are loaded with the first use.
#pragma once

#include <climits>
#include <cstddef>
#include <string>

#include "failure.h"
#include "gpu/cuda_driver.h"

namespace hayate::nccl {

using Result = int;
using Communicator = void*;

inline constexpr Result kSuccess = 0, kInProgress = 7;
inline constexpr int kFloat32 = 7;

// Ranks with the same bytes connect.
struct UniqueId {
  char bytes[128];
};

// ncclConfig_t of NCCL 2.17, the first version in which the number of CTAs can be limited. Later versions accept it too.
struct Config {
  size_t size = sizeof(Config);
  unsigned magic = 0xcafebeef;
  unsigned version = 21700;
  int blocking = 0;
  int cluster_size = INT_MIN, min_ctas = INT_MIN, max_ctas = INT_MIN;  // INT_MIN: NCCL decides
  const char* network = nullptr;
};

struct Library {
  Result (*version)(int*);
  const char* (*error_text)(Result);
  const char* (*last_error)(Communicator);
  Result (*unique_id)(UniqueId*);
  Result (*connect)(Communicator*, int ranks, UniqueId, int rank, Config*);
  Result (*state)(Communicator, Result*);
  Result (*abort)(Communicator);
  // Null in versions before 2.29. All ranks register memory at the same time, then each asks where that of another one lies.
  Result (*register_window)(Communicator, void*, size_t, void** window, int flags);
  Result (*remove_window)(Communicator, void* window);
  Result (*peer_pointer)(void* window, size_t offset, int peer, void**);
  Result (*group_start)();
  Result (*group_end)();
  Result (*send)(const void*, size_t, int type, int peer, Communicator, cuda::Stream);
  Result (*receive)(void*, size_t, int type, int peer, Communicator, cuda::Stream);
};

// Throws Failure FAILED_PRECONDITION if NCCL is missing or older than 2.17.
const Library& Load();

// Why a call has failed, in all of NCCL's words. The last message is that of the process, whatever communicator is asked.
inline Failure FailureOf(const Library& library, Result result) {
  return Failure(TF_ABORTED, std::string(library.error_text(result)) + "\n" + library.last_error(nullptr));
}

// 23203 for 2.32.3.
inline int VersionOf(const Library& library) {
  int version = 0;
  library.version(&version);
  return version;
}
inline std::string VersionText(int version) {
  const int major = version < 10000 ? version / 1000 : version / 10000;  // 2804 is 2.8.4
  return std::to_string(major) + "." + std::to_string(version / 100 % (version < 10000 ? 10 : 100)) + "." +
         std::to_string(version % 100);
}

}  // namespace hayate::nccl
