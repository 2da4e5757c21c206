/** Fraction of GPU memory reserved for CUDA, its libraries and NCCL. */
const libraryMemoryFraction = 0.2;

/**
 * Environment variables that let `ranks` processes share one GPU. Sharing is slow and meant for testing. The NCCL
 * kernels of all ranks wait for each other, so they must run at the same time. NCCL_MAX_CTAS therefore keeps the
 * kernels of one rank from filling the GPU.
 */
export function sharedGpuEnvironment(ranks: number, gpu: { memoryMiB: number }): Readonly<Record<string, string>> {
  return {
    NCCL_MULTI_RANK_GPU_ENABLE: '1',
    NCCL_MAX_CTAS: '8',
    HAYATE_GPU_MEMORY_LIMIT_MIB: String(Math.floor(((1 - libraryMemoryFraction) * gpu.memoryMiB) / ranks)),
  };
}
