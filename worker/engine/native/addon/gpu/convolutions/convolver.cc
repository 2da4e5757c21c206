#include "gpu/convolutions/convolver.h"

#include "gpu/memory/scratch.h"

namespace hayate {
namespace {

// In float32, cuDNN 9.19 returns wrong gradients of filters if the padding differs between two sides. Then the images
// are padded by a kernel of our own first.
bool IsPadded(const Convolution& c) {
  return c.product == Product::kFilterGradient && (c.top != c.bottom || c.left != c.right);
}

Convolution WithoutOddPadding(Convolution c) {
  if (!IsPadded(c)) return c;
  c.in_height += c.top + c.bottom;
  c.in_width += c.left + c.right;
  c.top = c.bottom = c.left = c.right = 0;
  return c;
}

int64_t PaddedBytes(const Convolution& c) {
  return IsPadded(c) ? WithoutOddPadding(c).ImageElements() * static_cast<int64_t>(sizeof(float)) : 0;
}

}  // namespace

GpuConvolver::GpuConvolver(tensorflow::Allocator* allocator, GpuKernels& kernels, cuda::Stream stream,
                           Precision precision, GpuConvolutions::Products products)
    : allocator_(allocator),
      kernels_(kernels),
      stream_(stream),
      precision_(precision),
      products_(std::move(products)),
      workspaces_{[allocator](size_t bytes) { return allocator->AllocateRaw(256, bytes); },
                  [allocator](void* memory) { allocator->DeallocateRaw(memory); }} {}

GpuConvolutions& GpuConvolver::Convolutions() {
  if (convolutions_ == nullptr) convolutions_ = std::make_unique<GpuConvolutions>(stream_, precision_, products_);
  return *convolutions_;
}

std::string GpuConvolver::Name() const {
  const size_t version = cudnn::Load().version();
  const auto part = [&](size_t unit) { return std::to_string(version / unit % 100); };
  const std::string library = "cuDNN " + part(10000) + "." + part(100) + "." + part(1);
  return cuda::DeviceName() + ", " + library + ", " + (precision_.tf32 ? "TF32" : "float32");
}

std::vector<Cost> GpuConvolver::Algorithms(const Convolution& convolution) {
  const Convolution c = WithoutOddPadding(convolution);
  std::vector<Scratch> scratch;
  const auto numbers = [&](int64_t count) {
    scratch.emplace_back(allocator_, count * sizeof(float));
    auto* const memory = static_cast<float*>(scratch.back().memory());
    kernels_.Uniform(memory, count, 1, 2, -1, 2);
    return memory;
  };
  std::vector<Cost> costs = Convolutions().Algorithms(
      c,
      [&]() -> ConvolutionTensors {
        return {numbers(c.ImageElements()), numbers(c.FilterElements()), numbers(c.UpstreamElements())};
      },
      workspaces_);
  for (Cost& cost : costs) cost.workspace_bytes += PaddedBytes(convolution);
  return costs;
}

bool GpuConvolver::Run(const Convolution& convolution, const ConvolutionTensors& tensors, int64_t algorithm) {
  const int64_t padded_bytes = PaddedBytes(convolution);
  if (padded_bytes == 0) return Convolutions().Run(convolution, tensors, algorithm, workspaces_);
  const Scratch padded(allocator_, padded_bytes);
  auto* const image = static_cast<float*>(padded.memory());
  kernels_.Pad(convolution, tensors.image, image);
  return Convolutions().Run(WithoutOddPadding(convolution), {image, tensors.filter, tensors.upstream}, algorithm,
                            workspaces_);
}

}  // namespace hayate
