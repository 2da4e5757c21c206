// Our own kernels for GPUs. NVRTC compiles them when a GPU is opened, without contraction of products and sums.
// gpu/kernels/kernels.cc launches them. Images are NHWC. If a file of host/ has a function of the same name,
// both compute in the same order and give the same bits.

typedef long long int64;

// The same as in host/kernels.h.
struct Window {
  int64 batch, in_height, in_width, channels, out_height, out_width;
  int64 filter_height, filter_width, stride_height, stride_width, top, left;
};

#define FOR_EACH(Index, i, count) \
  for (Index i = blockIdx.x * (Index)blockDim.x + threadIdx.x; i < (Index)(count); i += gridDim.x * (Index)blockDim.x)

// ---- work on many tensors at once; each gets as many blocks as it needs

#define BLOCK_ELEMENTS 4096

// The entry to which this block belongs: the last one whose first block is not after it.
template <typename Entry>
__device__ __forceinline__ const Entry& OwnEntry(const Entry* entries, int count) {
  int at = 0, end = count;
  while (end - at > 1) {
    const int middle = (at + end) / 2;
    if (entries[middle].block <= blockIdx.x)
      at = middle;
    else
      end = middle;
  }
  return entries[at];
}

// The same as in gpu/kernels/kernels.h.
struct CopiedPart {
  const float* from;
  float* to;
  unsigned length, block;
};

struct CopiedParts {
  CopiedPart entries[160];
  int count;
};

extern "C" __global__ void copy_parts(const CopiedParts all) {
  const CopiedPart part = OwnEntry(all.entries, all.count);
  const unsigned start = (blockIdx.x - part.block) * BLOCK_ELEMENTS;
  const unsigned stop = min(start + BLOCK_ELEMENTS, part.length);
  for (unsigned i = start + threadIdx.x; i < stop; i += blockDim.x) part.to[i] = part.from[i];
}

// ---- elementwise ops, numbered as in device.h

extern "C" __global__ void elementwise(int op, const float* a, const float* b, int scalar, float* target,
                                       int64 length) {
  FOR_EACH(int64, i, length) {
    const float x = a[i], y = b == nullptr ? 0.0f : b[scalar ? 0 : i];
    target[i] = op == 0 ? x + y : op == 1 ? x * y : op == 2 ? x / y : op == 3 ? floorf(x) : x < 0.0f ? 0.0f : x;
  }
}

// ---- bias, in place

template <typename Index>
__device__ void AddBias(float* values, const float* bias, int64 length, int channels, int relu) {
  FOR_EACH(Index, i, length) {
    const float sum = values[i] + bias[i % (Index)channels];
    values[i] = relu && sum < 0.0f ? 0.0f : sum;
  }
}

__device__ float Biased(float value, float bias, int relu) {
  const float sum = value + bias;
  return relu && sum < 0.0f ? 0.0f : sum;
}

extern "C" __global__ void add_bias(float* values, const float* bias, int64 length, int channels, int relu) {
  if (channels % 4 != 0) {
    AddBias<int64>(values, bias, length, channels, relu);
    return;
  }
  float4* const wide = (float4*)values;
  const float4* const biases = (const float4*)bias;
  const unsigned quarter = channels / 4;
  FOR_EACH(unsigned, i, length / 4) {
    const float4 v = wide[i], b = biases[i % quarter];
    wide[i] =
        make_float4(Biased(v.x, b.x, relu), Biased(v.y, b.y, relu), Biased(v.z, b.z, relu), Biased(v.w, b.w, relu));
  }
}

// ---- gradient of max pooling, see host/kernels.h

extern "C" __global__ void max_pool_grad_quarter(Window w, const float* image, const float* dy, float* target,
                                                 float floor) {
  const unsigned channels = w.channels, columns = w.out_width, row_in = w.in_width * w.channels;
  FOR_EACH(unsigned, i, w.batch* w.out_height* w.out_width* w.channels) {
    const unsigned c = i % channels, place = i / channels, column = place % columns, row = place / columns;
    const int64 upper = 2 * (int64)row * row_in + 2 * column * channels + c, lower = upper + row_in;
    const float x0 = image[upper], x1 = image[upper + channels], x2 = image[lower], x3 = image[lower + channels];
    const float gradient = dy[i];
    const float above = x0 < x1 ? x1 : x0, below = x2 < x3 ? x3 : x2;
    const bool any = (above < below ? below : above) > floor, in_upper = above >= below;
    const bool first = x0 >= x1, third = x2 >= x3;
    target[upper] = any && in_upper && first ? gradient : 0.0f;
    target[upper + channels] = any && in_upper && !first ? gradient : 0.0f;
    target[lower] = any && !in_upper && third ? gradient : 0.0f;
    target[lower + channels] = any && !in_upper && !third ? gradient : 0.0f;
  }
}

// ---- random numbers, see worker/engine/uniform.ts

__device__ unsigned Mixed(unsigned word) {
  unsigned hash = (word ^ (word >> 16)) * 0x85ebca6bu;
  hash = (hash ^ (hash >> 13)) * 0xc2b2ae35u;
  return hash ^ (hash >> 16);
}

extern "C" __global__ void uniform(float* target, int64 length, unsigned first, unsigned second, double min,
                                   double width) {
  FOR_EACH(int64, i, length) {
    const unsigned hash = Mixed(Mixed((unsigned)i ^ first) ^ second);
    target[i] = (float)(min + width * ((hash >> 8) / 16777216.0));
  }
}
