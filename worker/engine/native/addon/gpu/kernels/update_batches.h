// Collects updates of variables and starts them together. Launching hundreds of small ones would take the host longer
// than the GPU needs for them.
#pragma once

#include <array>
#include <unordered_set>

#include "gpu/kernels/kernels.h"

namespace hayate {

class GpuUpdates {
 public:
  // The GPU writes to `bad`, which is memory of the host, see gpu/kernels/updates.cu.
  GpuUpdates(GpuKernels& kernels, int* bad) : kernels_(kernels), bad_(bad) {}

  // An update that is started with the next Start at the latest.
  struct Request {
    UpdateKind kind;
    UpdateRule rule;
    Updated memory;
    size_t length;
    int tag;
  };
  void Add(const Request& request);

  bool IsEmpty() const { return touched_.empty(); }
  void Start();

 private:
  // Updates of the same kind with the same rule.
  struct Waiting {
    UpdateBatch batch;
    unsigned blocks;
  };

  bool Fits(const Request& request) const;

  GpuKernels& kernels_;
  int* const bad_;
  std::array<Waiting, kLambNorms + 1> waiting_{};
  // Memory that the waiting updates read or write.
  std::unordered_set<const float*> touched_;
  // The kind of waiting updates that read or write norms, or -1.
  int measuring_ = -1;
  size_t elements_ = 0;
};

}  // namespace hayate
