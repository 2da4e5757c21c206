// Adds the gradients of several ranks, always in the order of worker/communication/schedule/tree.ts:
// ((0+1)+(2+3))+((4+5)+(6+7)).

__device__ __forceinline__ float Plus(float a, float b) { return a + b; }
__device__ __forceinline__ float4 Plus(float4 a, float4 b) {
  return make_float4(a.x + b.x, a.y + b.y, a.z + b.z, a.w + b.w);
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
  Number sums[TREE_LEVELS];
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

// Adds the gradients of a rank and `others`. `own` is that of this rank, and becomes the sum. `received` has the others
// in the order of their ranks, `stride` elements apart. `before` of them belong to ranks before this one.
template <bool ARE_FEW>
__device__ __forceinline__ void AddReceived(float* own, const float* received, int64 length, int64 stride, int others,
                                            int before) {
  const bool isAligned =
      ((unsigned long long)own | (unsigned long long)received) % sizeof(float4) == 0 && stride % 4 == 0;
  const int64 wide = isAligned ? length / 4 : 0;
  FOR_EACH(int64, i, wide) {
    float4* const place = (float4*)own + i;
    *place = SumOf<ARE_FEW>(others + 1, [=](int rank) {
      return rank == before ? *place : ((const float4*)(received + (rank - (rank > before)) * stride))[i];
    });
  }
  FOR_EACH(int64, i, length - 4 * wide) {
    float* const place = own + 4 * wide + i;
    *place = SumOf<ARE_FEW>(others + 1, [=](int rank) {
      return rank == before ? *place : received[(rank - (rank > before)) * stride + 4 * wide + i];
    });
  }
}
extern "C" __global__ void add_few_ranks(float* own, const float* received, int64 length, int64 stride, int others,
                                         int before) {
  AddReceived<true>(own, received, length, stride, others, before);
}
extern "C" __global__ void add_ranks(float* own, const float* received, int64 length, int64 stride, int others,
                                     int before) {
  AddReceived<false>(own, received, length, stride, others, before);
}

// The same as in gpu/kernels/kernels.h.
struct RankMemories {
  float* starts[FEW];
};

// See gpu/all_reduce/windows.h.
#define PLACE_BITS 38

// What a thread loads from one rank at once.
struct Wide {
  float4 a, b;
};
__device__ __forceinline__ Wide Plus(Wide x, Wide y) { return {Plus(x.a, y.a), Plus(x.b, y.b)}; }

// Adds `length` elements of a bucket, from `first` on, over all ranks, and writes the sums into the memory of all
// ranks. In each memory the bucket begins at another element: the lower bits of its number in `places`. If the upper
// bits are not `turn`, the exchange has been ended.
extern "C" __global__ void add_in_place(RankMemories memories, const unsigned long long* places,
                                        unsigned long long turn, int ranks, int64 first, int64 length) {
  __shared__ float* starts[FEW];
  for (int rank = threadIdx.x; rank < ranks; rank += blockDim.x) {
    const unsigned long long place = places[rank];
    const bool isThere = place >> PLACE_BITS == turn;
    starts[rank] = isThere ? memories.starts[rank] + (place & ((1ull << PLACE_BITS) - 1)) + first : nullptr;
  }
  __syncthreads();
  bool isAligned = true;
  for (int rank = 0; rank < ranks; rank++) {
    if (starts[rank] == nullptr) return;
    isAligned = isAligned && (unsigned long long)starts[rank] % sizeof(float4) == 0;
  }
  const int64 threads = (int64)gridDim.x * blockDim.x, thread = (int64)blockIdx.x * blockDim.x + threadIdx.x;
  const int64 rounds = isAligned ? length / 8 / threads : 0;
  for (int64 round = 0; round < rounds; round++) {
    // Neighbours load neighbours.
    const int64 a = 2 * round * threads + thread, b = a + threads;
    const Wide sum = SumOfFew(ranks, [&](int rank) {
      const float4* const from = (const float4*)starts[rank];
      return Wide{from[a], from[b]};
    });
    for (int rank = 0; rank < ranks; rank++) {
      float4* const to = (float4*)starts[rank];
      to[a] = sum.a;
      to[b] = sum.b;
    }
  }
  for (int64 i = 8 * rounds * threads + thread; i < length; i += threads) {
    const float sum = SumOfFew(ranks, [&](int rank) { return starts[rank][i]; });
    for (int rank = 0; rank < ranks; rank++) starts[rank][i] = sum;
  }
}
