/** Fraction of GPU memory reserved for CUDA, its libraries and NCCL. */
const libraryMemoryFraction = 0.2;

/**
 * Environment variables that let `ranks` processes share one GPU, which is slow and meant for testing.
 * NCCL_MULTI_RANK_GPU_ENABLE permits sharing. NCCL_MAX_CTAS keeps NCCL's kernels from filling the GPU, because they
 * wait for the other ranks' kernels, which must run concurrently.
 */
export function sharedGpuEnvironment(ranks: number, gpu: { memoryMiB: number }): Readonly<Record<string, string>> {
  return {
    NCCL_MULTI_RANK_GPU_ENABLE: '1',
    NCCL_MAX_CTAS: '8',
    HAYATE_GPU_MEMORY_LIMIT_MIB: String(Math.floor(((1 - libraryMemoryFraction) * gpu.memoryMiB) / ranks)),
  };
}
