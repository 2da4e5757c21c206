// The parts of CUDA that the kernels use. Blocks run one after another. The threads of a block take turns, in an order
// that changes with each launch and each barrier.
#pragma once

#include <ucontext.h>

#include <algorithm>
#include <bit>
#include <functional>
#include <random>
#include <stdexcept>
#include <tuple>
#include <type_traits>
#include <utility>
#include <vector>

namespace emulated {

struct Index {
  unsigned x = 1, y = 1, z = 1;
};

struct Thread {
  ucontext_t context;
  std::vector<char> stack = std::vector<char>(32 << 10);
  Index index;
  bool is_over = false;
};

inline Index grid, block, block_index;
inline Thread* current = nullptr;
inline ucontext_t scheduler;
inline std::function<void()> body;
inline std::mt19937 random_order(1);

inline void Begin() {
  body();
  current->is_over = true;
  swapcontext(&current->context, &scheduler);
}

// Lets the other threads run until all have come to the barrier.
inline void Wait() { swapcontext(&current->context, &scheduler); }

inline void RunBlock(std::vector<Thread>& threads) {
  for (Thread& thread : threads) {
    thread.is_over = false;
    getcontext(&thread.context);
    thread.context.uc_stack.ss_sp = thread.stack.data();
    thread.context.uc_stack.ss_size = thread.stack.size();
    thread.context.uc_link = nullptr;
    makecontext(&thread.context, Begin, 0);
  }
  std::vector<Thread*> order;
  for (Thread& thread : threads) order.push_back(&thread);
  while (!order.empty()) {
    std::shuffle(order.begin(), order.end(), random_order);
    for (Thread* const thread : order) {
      current = thread;
      swapcontext(&scheduler, &thread->context);
    }
    const size_t before = order.size();
    order.erase(std::remove_if(order.begin(), order.end(), [](const Thread* t) { return t->is_over; }), order.end());
    if (!order.empty() && order.size() != before)
      throw std::runtime_error("threads have ended beside others at a barrier");
  }
}

// Runs `kernel` for every thread.
inline void Launch(Index blocks, Index threads, std::function<void()> kernel) {
  static std::vector<Thread> all(1024);
  grid = blocks, block = threads, body = std::move(kernel);
  all.resize(threads.x * threads.y);
  for (unsigned at = 0; at < all.size(); at++) {
    all[at].index = {at % threads.x, at / threads.x, 0};
  }
  for (unsigned at = 0; at < blocks.x * blocks.y; at++) {
    block_index = {at % blocks.x, at / blocks.x, 0};
    RunBlock(all);
  }
}

// A launch gets the address of each argument, and reads its value at once.
using Kernel = std::function<std::function<void()>(void**)>;
template <typename... Types, size_t... At>
std::function<void()> Bound(void (*kernel)(Types...), void** arguments, std::index_sequence<At...>) {
  return [kernel, values = std::make_tuple(*static_cast<std::remove_const_t<Types>*>(arguments[At])...)] {
    std::apply(kernel, values);
  };
}
template <typename... Types>
Kernel KernelOf(void (*kernel)(Types...)) {
  return [kernel](void** arguments) { return Bound(kernel, arguments, std::index_sequence_for<Types...>()); };
}

}  // namespace emulated

#define __global__
#define __device__
#define __forceinline__ inline
#define __launch_bounds__(threads)
#define __shared__ static
#define gridDim emulated::grid
#define blockDim emulated::block
#define blockIdx emulated::block_index
#define threadIdx emulated::current->index

namespace device {

struct alignas(16) float4 {
  float x, y, z, w;
};
struct alignas(16) uint4 {
  unsigned x, y, z, w;
};
inline float4 make_float4(float x, float y, float z, float w) { return {x, y, z, w}; }
inline uint4 make_uint4(unsigned x, unsigned y, unsigned z, unsigned w) { return {x, y, z, w}; }
inline float __uint_as_float(unsigned bits) { return std::bit_cast<float>(bits); }
inline unsigned __float_as_uint(float value) { return std::bit_cast<unsigned>(value); }
inline void __syncthreads() { emulated::Wait(); }

}  // namespace device
