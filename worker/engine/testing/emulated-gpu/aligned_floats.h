#pragma once

#include <algorithm>
#include <cstdint>
#include <cstdlib>
#include <random>

// A float array with 64-byte alignment, like GPU memory.
struct Floats {
  explicit Floats(int64_t count, float value = 0) : size(count) {
    data = static_cast<float*>(std::aligned_alloc(64, (count * 4 + 64) / 64 * 64));
    std::fill(data, data + count, value);
  }
  Floats(const Floats& other) : Floats(other.size) { std::copy(other.data, other.data + size, data); }
  ~Floats() { std::free(data); }
  float& operator[](int64_t at) const { return data[at]; }
  int64_t size;
  float* data;
};

inline std::mt19937 random_numbers(7);
inline Floats Random(int64_t count, float low = -1, float high = 1) {
  Floats made(count);
  std::uniform_real_distribution<float> number(low, high);
  for (int64_t at = 0; at < count; at++) made[at] = number(random_numbers);
  return made;
}
