// SIMD and multithreading helpers for CPU kernels.
#pragma once

#include <algorithm>
#include <cstdint>
#include <functional>

// Compiles a function for several instruction sets. To stay bitwise reproducible across them, the function may only use
// comparisons, and multiplications and additions in a fixed order.
#define HAYATE_WIDE __attribute__((target_clones("avx512f", "avx2", "default")))

namespace hayate {

// Runs body(part) for each part in [0, parts) on the pool and the calling thread, and waits for completion. A
// concurrent second caller runs its parts serially. `body` must not throw.
void InParallel(int parts, const std::function<void(int)>& body);

// Minimum elements per thread. Below this, dispatch costs more than the work.
constexpr int64_t kElementsPerThread = 1 << 16;

// Runs body(first, last) for parts of [0, count) on several threads. Each of the `count` items has `size` elements.
template <typename Body>
void Parallel(int threads, int64_t count, int64_t size, const Body& body) {
  const int64_t parts = std::min<int64_t>({threads, count, std::max<int64_t>(1, count * size / kElementsPerThread)});
  InParallel(static_cast<int>(parts), [&](int part) { body(count * part / parts, count * (part + 1) / parts); });
}

}  // namespace hayate
