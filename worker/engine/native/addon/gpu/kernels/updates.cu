// Updates many variables at once. The structs are the same as in gpu/kernels/kernels.h.

struct UpdateEntry {
  Updated memory;
  unsigned length, block;
  int tag;
};

struct Updates {
  UpdateEntry entries[68];
  UpdateRule rule;
  // Memory of the host that gets the tag of an update whose gradient is not finite.
  int* bad;
  // The three sums of squares, see gpu/kernels/formulas.cu, and those of each block.
  double *norms, *squares;
  int count;
};

// Calls step(memory, i, gradient) for this thread's elements of a block.
template <int kKind, typename Step>
__device__ __forceinline__ void ForEachElement(const Updates& all, Step step) {
  const bool reads = kKind != kLamb, measures = kKind == kGradientNorm || kKind == kLambNorms;
  const double factor = ClipFactor(all.rule, all.norms);
  const UpdateEntry entry = OwnEntry(all.entries, all.count);
  const unsigned start = (blockIdx.x - entry.block) * BLOCK_ELEMENTS;
  const unsigned stop = min(start + BLOCK_ELEMENTS, entry.length);
  const bool prepares = reads && Prepares(all.rule);
  bool isBad = false;
  for (unsigned i = start + threadIdx.x; i < stop; i += blockDim.x) {
    double gradient = reads ? entry.memory.sum[i] * all.rule.scale : 0;
    isBad |= IsBad(gradient);
    float own = entry.memory.variable[i];
    if (prepares) gradient = Prepared(all.rule, factor, gradient, measures ? &own : entry.memory.variable + i);
    step(entry.memory, i, gradient);
  }
  if (isBad) *(volatile int*)all.bad = entry.tag;
}

template <int kKind>
__device__ __forceinline__ void Update(const Updates& all) {
  const double trust = kKind == kLamb ? LambTrust(all.norms) : 1;
  ForEachElement<kKind>(all, [&](const Updated& memory, unsigned i, double gradient) {
    UpdateElement<kKind>(all.rule, memory, i, gradient, trust);
  });
}

// Each of the 256 threads of a block adds up its own squares. Then one half adds those of the other half to its own,
// and so on.
template <int kKind>
__device__ __forceinline__ void Measure(const Updates& all) {
  __shared__ double sums[2][256];
  double first = 0, second = 0;
  ForEachElement<kKind>(all, [&](const Updated& memory, unsigned i, double gradient) {
    MeasureElement<kKind>(all.rule, memory, i, gradient, &first, &second);
  });
  sums[0][threadIdx.x] = first, sums[1][threadIdx.x] = second;
  for (unsigned half = 128; half > 0; half /= 2) {
    __syncthreads();
    if (threadIdx.x >= half) continue;
    for (int at = 0; at < 2; at++) sums[at][threadIdx.x] += sums[at][threadIdx.x + half];
  }
  if (threadIdx.x > 0) return;
  all.squares[2 * blockIdx.x] = sums[0][0];
  all.squares[2 * blockIdx.x + 1] = sums[1][0];
}

extern "C" __global__ void update_average(const Updates all) { Update<kAverage>(all); }
extern "C" __global__ void update_sgd(const Updates all) { Update<kSgd>(all); }
extern "C" __global__ void update_momentum(const Updates all) { Update<kMomentum>(all); }
extern "C" __global__ void update_nesterov(const Updates all) { Update<kNesterov>(all); }
extern "C" __global__ void update_rmsprop(const Updates all) { Update<kRmsprop>(all); }
extern "C" __global__ void update_adagrad(const Updates all) { Update<kAdagrad>(all); }
extern "C" __global__ void update_adam(const Updates all) { Update<kAdam>(all); }
extern "C" __global__ void update_lamb(const Updates all) { Update<kLamb>(all); }
extern "C" __global__ void measure_gradients(const Updates all) { Measure<kGradientNorm>(all); }
extern "C" __global__ void measure_lamb(const Updates all) { Measure<kLambNorms>(all); }

// Adds the squares of the blocks to `count` norms, one after another. So the result does not depend on which variables
// were measured together. For one block.
extern "C" __global__ void add_squares(const double* squares, double* norms, int blocks, int count, int starts) {
  __shared__ double loaded[512];
  double sum = starts || (int)threadIdx.x >= count ? 0 : norms[threadIdx.x];
  for (int first = 0; first < blocks; first += 256) {
    const int here = min(256, blocks - first);
    __syncthreads();
    for (int i = threadIdx.x; i < 2 * here; i += blockDim.x) loaded[i] = squares[2 * first + i];
    __syncthreads();
    if ((int)threadIdx.x < count) {
      for (int i = 0; i < here; i++) sum += loaded[2 * i + threadIdx.x];
    }
  }
  if ((int)threadIdx.x < count) norms[threadIdx.x] = sum;
}
