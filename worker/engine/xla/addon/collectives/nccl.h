// The subset of the NCCL API that Hayate uses, loaded lazily.
#pragma once

#include <climits>
#include <cstddef>
#include <string>

#include "failure.h"
#include "cuda/driver.h"

namespace hayate::nccl {

using Result = int;
using Communicator = void*;

inline constexpr Result kSuccess = 0, kInProgress = 7;
inline constexpr int kSum = 0;

// ncclDataType_t
enum DataType : int { kUint8 = 1, kFloat32 = 7, kBFloat16 = 9 };
constexpr size_t BytesOf(DataType type) { return type == kFloat32 ? 4 : type == kBFloat16 ? 2 : 1; }

// ncclUniqueId
struct UniqueId {
  char bytes[128];
};

// ncclConfig_t as of NCCL 2.17. Later versions also accept it.
struct Config {
  size_t size = sizeof(Config);
  unsigned magic = 0xcafebeef;
  unsigned version = 21700;
  int blocking = 0;
  int cluster_size = INT_MIN, min_ctas = INT_MIN, max_ctas = INT_MIN;  // INT_MIN selects NCCL's default
  const char* network = nullptr;
};

struct Library {
  Result (*version)(int*);
  const char* (*error_text)(Result);
  const char* (*last_error)(Communicator);
  Result (*unique_id)(UniqueId*);
  Result (*connect)(Communicator*, int ranks, UniqueId, int rank, Config*);
  Result (*split)(Communicator, int color, int key, Communicator*, Config*);
  Result (*state)(Communicator, Result*);
  Result (*abort)(Communicator);
  Result (*all_reduce)(const void*, void*, size_t elements, DataType, int operation, Communicator, cuda::Stream);
  Result (*reduce_scatter)(const void*, void*, size_t shard, DataType, int operation, Communicator, cuda::Stream);
  Result (*all_gather)(const void*, void*, size_t shard, DataType, Communicator, cuda::Stream);
  Result (*broadcast)(const void*, void*, size_t elements, DataType, int root, Communicator, cuda::Stream);
  Result (*group_start)();
  Result (*group_end)();
  Result (*send)(const void*, size_t elements, DataType, int peer, Communicator, cuda::Stream);
  Result (*receive)(void*, size_t elements, DataType, int peer, Communicator, cuda::Stream);
};

// Loads NCCL on the first call. Throws Failure FAILED_PRECONDITION if NCCL is missing or older than 2.26.
const Library& Load(const std::string& file);

// Builds a Failure from `result` and NCCL's last error message, which is shared by all communicators.
inline Failure FailureOf(const Library& library, Result result) {
  return Failure(Code::kAborted, std::string(library.error_text(result)) + "\n" + library.last_error(nullptr));
}

// Returns NCCL's version code, such as 23203 for 2.32.3.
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
