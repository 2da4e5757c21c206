// Elementwise optimizer formulas. They match worker/engine/tfjs/optimizer.ts bitwise: float64, in the same order.
#pragma once

#include <cmath>
#include <cstddef>

// Forced inlining compiles each formula for its caller's instruction set.
#define FORMULA inline __attribute__((always_inline))

namespace hayate {

// The last two change no variable. They measure norms for later updates.
enum UpdateKind { kAverage, kSgd, kMomentum, kNesterov, kRmsprop, kAdagrad, kAdam, kLamb, kGradientNorm, kLambNorms };

// One step of an optimizer. Each kind reads only the fields that it needs.
struct UpdateRule {
  // The gradient is the sum times `scale`.
  double scale;
  // For adam and lamb, `momentum` is beta1 and `decay` is beta2.
  double rate, momentum, decay, epsilon;
  // 1 / (1 − beta^step).
  double first_correction, second_correction;
  // Limits of the gradient, infinity for none. l2 × variable is added to the gradient.
  double clip_norm, clip_value, l2;
  // The variable is multiplied by `kept` before the formula. `change_decay` is the weight decay of lamb.
  double kept, change_decay;
  // rmsprop: 1 if centered. Norms: 1 if the sum begins anew.
  double option;
};

// Memory of a variable, its slots and the sum.
struct Updated {
  float *variable, *first, *second, *third;
  const float* sum;
};

FORMULA bool IsBad(double gradient) { return !(fabs(gradient) <= 1.7976931348623157e308); }

FORMULA bool Prepares(const UpdateRule& r) {
  const double most = 1.7976931348623157e308;
  return r.clip_norm <= most || r.clip_value <= most || r.l2 != 0 || r.kept != 1;
}

// `norms` are sums of squares: of the gradient, of the variable, and of the change that lamb makes.
FORMULA double ClipFactor(const UpdateRule& r, const double* norms) {
  const double norm = sqrt(norms[0]);
  return norm > r.clip_norm ? r.clip_norm / norm : 1;
}
FORMULA double LambTrust(const double* norms) {
  return norms[1] > 0 && norms[2] > 0 ? sqrt(norms[1]) / sqrt(norms[2]) : 1;
}

// Clips the gradient, and applies l2 and weight decay.
FORMULA double Prepared(const UpdateRule& r, double factor, double gradient, float* variable) {
  const double own = *variable, scaled = gradient * factor;
  const double below = scaled > r.clip_value ? r.clip_value : scaled;
  *variable = (float)(own * r.kept);
  return (below < -r.clip_value ? -r.clip_value : below) + r.l2 * own;
}

FORMULA double LambChange(const UpdateRule& r, const Updated& u, size_t i) {
  return (u.first[i] * r.first_correction) / (sqrt(u.second[i] * r.second_correction) + r.epsilon) +
         r.change_decay * u.variable[i];
}

template <int kKind>
FORMULA void UpdateElement(const UpdateRule& r, const Updated& u, size_t i, double gradient, double trust) {
  if (kKind == kAverage) u.variable[i] = (float)gradient;
  if (kKind == kSgd) u.variable[i] = (float)(u.variable[i] - r.rate * gradient);
  if (kKind == kMomentum || kKind == kNesterov) {
    const double next = r.momentum * u.first[i] + gradient;
    u.first[i] = (float)next;
    u.variable[i] = (float)(u.variable[i] - r.rate * (kKind == kNesterov ? gradient + r.momentum * next : next));
  }
  if (kKind == kRmsprop) {
    double spread = r.decay * u.first[i] + (1 - r.decay) * gradient * gradient;
    u.first[i] = (float)spread;
    if (r.option != 0) {
      const double mean = r.decay * u.second[i] + (1 - r.decay) * gradient;
      u.second[i] = (float)mean;
      spread -= mean * mean;
      if (spread < 0) spread = 0;
    }
    double change = (r.rate * gradient) / sqrt(spread + r.epsilon);
    if (r.momentum > 0) {
      float* const velocity = r.option != 0 ? u.third : u.second;
      change = r.momentum * velocity[i] + change;
      velocity[i] = (float)change;
    }
    u.variable[i] = (float)(u.variable[i] - change);
  }
  if (kKind == kAdagrad) {
    const double next = u.first[i] + gradient * gradient;
    u.first[i] = (float)next;
    u.variable[i] = (float)(u.variable[i] - (r.rate * gradient) / sqrt(next + r.epsilon));
  }
  if (kKind == kAdam || kKind == kLambNorms) {
    const double m = r.momentum * u.first[i] + (1 - r.momentum) * gradient;
    const double v = r.decay * u.second[i] + (1 - r.decay) * gradient * gradient;
    u.first[i] = (float)m;
    u.second[i] = (float)v;
    const double change = (m * r.first_correction) / (sqrt(v * r.second_correction) + r.epsilon);
    if (kKind == kAdam) u.variable[i] = (float)(u.variable[i] - r.rate * change);
  }
  if (kKind == kLamb) u.variable[i] = (float)(u.variable[i] - (r.rate * trust) * LambChange(r, u, i));
}

// For the norm passes: adds the squares of an element to one set of partial sums.
template <int kKind>
FORMULA void MeasureElement(const UpdateRule& r, const Updated& u, size_t i, double gradient, double* first,
                            double* second) {
  if (kKind == kGradientNorm) {
    *first += gradient * gradient;
  } else {
    UpdateElement<kKind>(r, u, i, gradient, 1);
    const double own = u.variable[i], change = LambChange(r, u, i);
    *first += own * own;
    *second += change * change;
  }
}

}  // namespace hayate

#undef FORMULA
