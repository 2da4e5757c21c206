// Optimizer updates on the CPU.
#pragma once

#include <cstddef>

#include "host/formulas.h"

namespace hayate {

// Updates a variable in place. Returns false for a non-finite gradient. `norms` holds three squared norms; see
// formulas.h.
bool Update(UpdateKind kind, const UpdateRule& rule, const Updated& memory, size_t length, double* norms);

// Number of slots that the optimizer keeps for a variable, at most 3.
inline size_t SlotsOf(UpdateKind kind, const UpdateRule& rule) {
  switch (kind) {
    case kMomentum:
    case kNesterov:
    case kAdagrad:
      return 1;
    case kRmsprop:
      return 1 + (rule.option != 0 ? 1 : 0) + (rule.momentum > 0 ? 1 : 0);
    case kAdam:
    case kLamb:
    case kLambNorms:
      return 2;
    default:
      return 0;
  }
}

}  // namespace hayate
