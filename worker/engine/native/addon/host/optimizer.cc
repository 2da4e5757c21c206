#include "host/optimizer.h"

#include <algorithm>

#include "host/parallel.h"

// Forced inlining compiles each helper for its caller's instruction set.
#define INLINE inline __attribute__((always_inline))

namespace hayate {
namespace {

// Must match worker/engine/tfjs/norms.ts.
constexpr size_t kBlock = 4096, kLanes = 256;

template <int kKind, bool kPrepares>
INLINE bool Apply(const UpdateRule& r, const Updated& u, size_t length, const double* norms) {
  const double factor = kPrepares ? ClipFactor(r, norms) : 1, trust = kKind == kLamb ? LambTrust(norms) : 1;
  int bad = 0;
#pragma GCC ivdep
  for (size_t i = 0; i < length; i++) {
    double gradient = kKind == kLamb ? 0 : u.sum[i] * r.scale;
    bad |= IsBad(gradient);
    if (kPrepares) gradient = Prepared(r, factor, gradient, u.variable + i);
    UpdateElement<kKind>(r, u, i, gradient, trust);
  }
  return bad == 0;
}

template <int kKind>
INLINE bool Measure(const UpdateRule& r, const Updated& u, size_t length, double* norms) {
  const double factor = ClipFactor(r, norms);
  double* const target = kKind == kGradientNorm ? norms : norms + 1;
  constexpr int kSums = kKind == kGradientNorm ? 1 : 2;
  if (r.option != 0) std::fill_n(target, kSums, 0);
  int bad = 0;
  for (size_t block = 0; block < length; block += kBlock) {
    double sums[2][kLanes] = {};
    for (size_t row = block; row < std::min(block + kBlock, length); row += kLanes) {
      const size_t count = std::min(kLanes, length - row);
#pragma GCC ivdep
      for (size_t lane = 0; lane < count; lane++) {
        const double gradient = u.sum[row + lane] * r.scale;
        bad |= IsBad(gradient);
        float kept = u.variable[row + lane];
        MeasureElement<kKind>(r, u, row + lane, Prepared(r, factor, gradient, &kept), &sums[0][lane], &sums[1][lane]);
      }
    }
    for (size_t half = kLanes / 2; half > 0; half /= 2) {
      for (size_t lane = 0; lane < half; lane++) {
        for (auto& own : sums) own[lane] += own[lane + half];
      }
    }
    for (int at = 0; at < kSums; at++) target[at] += sums[at][0];
  }
  return bad == 0;
}

template <int kKind>
INLINE bool Apply(const UpdateRule& r, const Updated& u, size_t length, const double* norms) {
  return Prepares(r) ? Apply<kKind, true>(r, u, length, norms) : Apply<kKind, false>(r, u, length, norms);
}

}  // namespace

// Compiled for several instruction sets. The results are bitwise identical because FMA contraction is disabled.
HAYATE_WIDE bool Update(UpdateKind kind, const UpdateRule& r, const Updated& u, size_t length, double* norms) {
  switch (kind) {
    case kAverage:
      return Apply<kAverage, false>(r, u, length, norms);
    case kSgd:
      return Apply<kSgd>(r, u, length, norms);
    case kMomentum:
      return Apply<kMomentum>(r, u, length, norms);
    case kNesterov:
      return Apply<kNesterov>(r, u, length, norms);
    case kRmsprop:
      return Apply<kRmsprop>(r, u, length, norms);
    case kAdagrad:
      return Apply<kAdagrad>(r, u, length, norms);
    case kAdam:
      return Apply<kAdam>(r, u, length, norms);
    case kLamb:
      return Apply<kLamb, false>(r, u, length, norms);
    case kGradientNorm:
      return Measure<kGradientNorm>(r, u, length, norms);
    case kLambNorms:
      return Measure<kLambNorms>(r, u, length, norms);
  }
  return false;
}

}  // namespace hayate
