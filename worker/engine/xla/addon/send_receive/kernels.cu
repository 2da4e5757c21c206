// Sums the gradients of several ranks in float32, always in the order of worker/communication/schedule/tree.ts:
// ((0+1)+(2+3))+((4+5)+(6+7)). A bfloat16 sum is rounded once, when it is stored.

using int64 = long long;
using uint64 = unsigned long long;
using bfloat16 = unsigned short;
using bfloat16x8 = uint4;

#define FOR_EACH(i, count) \
  for (int64 i = blockIdx.x * (int64)blockDim.x + threadIdx.x; i < (count); i += gridDim.x * (int64)blockDim.x)

template <typename T>
struct Pair {
  T a, b;
};

__device__ __forceinline__ float Widen(float x) { return x; }
__device__ __forceinline__ float4 Widen(float4 x) { return x; }
__device__ __forceinline__ float Widen(bfloat16 x) { return __uint_as_float((unsigned)x << 16); }
__device__ __forceinline__ float4 Unpack(unsigned x, unsigned y) {
  return make_float4(Widen(bfloat16(x)), Widen(bfloat16(x >> 16)), Widen(bfloat16(y)), Widen(bfloat16(y >> 16)));
}
__device__ __forceinline__ Pair<float4> Widen(bfloat16x8 x) { return {Unpack(x.x, x.y), Unpack(x.z, x.w)}; }

// Rounds to nearest, ties to even. The carry would turn the GPU's NaN, 0x7fffffff, into zero.
__device__ __forceinline__ unsigned Round(float x) {
  const unsigned bits = __float_as_uint(x);
  return x != x ? 0x7fc0 : (bits + 0x7fff + (bits >> 16 & 1)) >> 16;
}
__device__ __forceinline__ unsigned Pack(float low, float high) { return Round(low) | Round(high) << 16; }
__device__ __forceinline__ void Store(float* to, float x) { *to = x; }
__device__ __forceinline__ void Store(float4* to, float4 x) { *to = x; }
__device__ __forceinline__ void Store(bfloat16* to, float x) { *to = Round(x); }
__device__ __forceinline__ void Store(bfloat16x8* to, Pair<float4> x) {
  *to = make_uint4(Pack(x.a.x, x.a.y), Pack(x.a.z, x.a.w), Pack(x.b.x, x.b.y), Pack(x.b.z, x.b.w));
}

__device__ __forceinline__ float Plus(float a, float b) { return a + b; }
__device__ __forceinline__ float4 Plus(float4 a, float4 b) {
  return make_float4(a.x + b.x, a.y + b.y, a.z + b.z, a.w + b.w);
}
template <typename T>
__device__ __forceinline__ Pair<T> Plus(Pair<T> x, Pair<T> y) {
  return {Plus(x.a, y.a), Plus(x.b, y.b)};
}

// The sum of of(first) … of(first + COUNT - 1). Loads all of them before it adds.
template <int COUNT, typename Of>
__device__ __forceinline__ auto SumFrom(int first, Of of) {
  if constexpr (COUNT == 1) {
    return of(first);
  } else {
    constexpr int LEFT = COUNT > 4 ? 4 : COUNT > 2 ? 2 : 1;
    const auto left = SumFrom<LEFT>(first, of);
    return Plus(left, SumFrom<COUNT - LEFT>(first + LEFT, of));
  }
}

// The sum of of(0) … of(count - 1), for a `count` from 1 to FEW.
#define FEW 8
template <typename Of>
__device__ __forceinline__ auto SumOfFew(int count, Of of) {
  switch (count) {
    case 1:
      return SumFrom<1>(0, of);
    case 2:
      return SumFrom<2>(0, of);
    case 3:
      return SumFrom<3>(0, of);
    case 4:
      return SumFrom<4>(0, of);
    case 5:
      return SumFrom<5>(0, of);
    case 6:
      return SumFrom<6>(0, of);
    case 7:
      return SumFrom<7>(0, of);
    default:
      return SumFrom<8>(0, of);
  }
}

// There must be fewer than 2^TREE_LEVELS ranks.
#define TREE_LEVELS 12

// The same for any `count`, but slower, since the sums are not in registers. Works like a binary counter: sums[level]
// is the sum of 2^level neighbours, and valid if the number of summands so far has that bit.
template <typename Of>
__device__ __forceinline__ auto TreeSum(int count, Of of) {
  using Number = decltype(of(0));
  Number sums[TREE_LEVELS] = {};
  for (int i = 0; i < count; i++) {
    Number sum = of(i);
#pragma unroll
    for (int level = 0; level < TREE_LEVELS; level++) {
      if ((i >> level & 1) == 0) {
        sums[level] = sum;
        break;
      }
      sum = Plus(sums[level], sum);
    }
  }
  Number total = sums[0];
  bool isFirst = true;
#pragma unroll
  for (int level = 0; level < TREE_LEVELS; level++) {
    if ((count >> level & 1) == 0) continue;
    total = isFirst ? sums[level] : Plus(sums[level], total);
    isFirst = false;
  }
  return total;
}

template <bool ARE_FEW, typename Of>
__device__ __forceinline__ auto SumOf(int count, Of of) {
  if constexpr (ARE_FEW)
    return SumOfFew(count, of);
  else
    return TreeSum(count, of);
}

// Reduces into `own`. `received` holds the gradients of `others` ranks in rank order, `stride` elements apart. The
// first `before` of them come from lower ranks.
template <bool ARE_FEW, typename Vector, typename Scalar>
__device__ __forceinline__ void AddReceived(Scalar* own, const Scalar* received, int64 length, int64 stride, int others,
                                            int before) {
  constexpr int LANES = sizeof(Vector) / sizeof(Scalar);
  const auto input = [=](int rank) -> const Scalar* {
    return rank == before ? own : received + (rank - (rank > before)) * stride;
  };
  const bool isAligned = ((uint64)own | (uint64)received) % sizeof(Vector) == 0 && stride % LANES == 0;
  const int64 vectors = isAligned ? length / LANES : 0;
  FOR_EACH(i, vectors) {
    Store((Vector*)own + i,
          SumOf<ARE_FEW>(others + 1, [=](int rank) { return Widen(((const Vector*)input(rank))[i]); }));
  }
  FOR_EACH(i, length - LANES * vectors) {
    const int64 at = LANES * vectors + i;
    Store(own + at, SumOf<ARE_FEW>(others + 1, [=](int rank) { return Widen(input(rank)[at]); }));
  }
}

// Must match kernels.h and windows.cc.
struct RankMemories {
  char* starts[FEW];
};
#define OFFSET_BITS 38

// Reduces `length` elements of a bucket, from `first` on, and writes the sums to all ranks. The lower bits of a rank's
// signal are the bucket's element offset in its window. If the upper bits are not `sequence`, the all-reduce was
// aborted.
template <typename Vector, typename Scalar>
__device__ __forceinline__ void AddInPlace(const RankMemories& memories, const uint64* signals, uint64 sequence,
                                           int ranks, int64 first, int64 length) {
  __shared__ Scalar* starts[FEW];
  for (int rank = threadIdx.x; rank < ranks; rank += blockDim.x) {
    const uint64 signal = signals[rank], offset = signal & ((1ull << OFFSET_BITS) - 1);
    starts[rank] = signal >> OFFSET_BITS == sequence ? (Scalar*)memories.starts[rank] + offset + first : nullptr;
  }
  __syncthreads();
  bool isAligned = true;
  for (int rank = 0; rank < ranks; rank++) {
    if (starts[rank] == nullptr) return;
    isAligned = isAligned && (uint64)starts[rank] % sizeof(Vector) == 0;
  }
  // Two coalesced vector loads per rank hide more of the latency of peer memory.
  constexpr int LANES = sizeof(Vector) / sizeof(Scalar);
  const int64 pairs = isAligned ? length / (16 * LANES) * 8 : 0;  // whole cache lines
  FOR_EACH(i, pairs) {
    const auto sum = SumOfFew(ranks, [&](int rank) {
      const Vector* const from = (const Vector*)starts[rank] + i;
      return Pair<decltype(Widen(*from))>{Widen(from[0]), Widen(from[pairs])};
    });
    for (int rank = 0; rank < ranks; rank++) {
      Vector* const to = (Vector*)starts[rank] + i;
      Store(to, sum.a);
      Store(to + pairs, sum.b);
    }
  }
  FOR_EACH(i, length - 2 * LANES * pairs) {
    const int64 at = 2 * LANES * pairs + i;
    const float sum = SumOfFew(ranks, [&](int rank) { return Widen(starts[rank][at]); });
    for (int rank = 0; rank < ranks; rank++) Store(starts[rank] + at, sum);
  }
}

#define DEFINE_KERNELS(type, Scalar, Vector)                                                                       \
  extern "C" __global__ void add_few_ranks_##type(Scalar* own, const Scalar* received, int64 length, int64 stride, \
                                                  int others, int before) {                                        \
    AddReceived<true, Vector>(own, received, length, stride, others, before);                                      \
  }                                                                                                                \
  extern "C" __global__ void add_ranks_##type(Scalar* own, const Scalar* received, int64 length, int64 stride,     \
                                              int others, int before) {                                            \
    AddReceived<false, Vector>(own, received, length, stride, others, before);                                     \
  }                                                                                                                \
  extern "C" __global__ void __launch_bounds__(512) add_in_place_##type(                                           \
      RankMemories memories, const uint64* signals, uint64 sequence, int ranks, int64 first, int64 length) {       \
    AddInPlace<Vector, Scalar>(memories, signals, sequence, ranks, first, length);                                 \
  }

DEFINE_KERNELS(f32, float, float4)
DEFINE_KERNELS(bf16, bfloat16, bfloat16x8)
