import { type VisibleDevice, visibleDevices } from '../engine/install/cuda/gpu-support.ts';
import { findGpus } from '../engine/install/machine.ts';
import { sharedGpuEnvironment } from '../engine/xla/nccl/shared-gpu.ts';

/** GPU configuration of a local cluster. */
export interface OfferedGpus {
  /** Names for CUDA_VISIBLE_DEVICES. A GPU that several ranks share is listed several times. */
  gpus: readonly string[];
  /** Includes the variables needed for GPU sharing. */
  environment: NodeJS.ProcessEnv;
}

export type VisibleGpus = readonly VisibleDevice[];

/** The GPUs of this machine that CUDA_VISIBLE_DEVICES permits. */
export async function visibleGpus(env: NodeJS.ProcessEnv): Promise<VisibleGpus> {
  return visibleDevices({ gpus: await findGpus(), visibleDevices: env['CUDA_VISIBLE_DEVICES'] });
}

/** Lists each GPU once. With HAYATE_SHARE_GPU=1 and fewer GPUs than ranks, lists it once per rank that shares it. */
export function allocateGpus(ranks: number, devices: VisibleGpus, env: NodeJS.ProcessEnv): OfferedGpus {
  const gpus = devices.map(({ name }) => name);
  const ranksPerGpu = Math.ceil(ranks / gpus.length);
  if (env['HAYATE_SHARE_GPU'] !== '1' || gpus.length === 0 || ranksPerGpu <= 1) return { gpus, environment: env };
  const memoryMiB = Math.min(...devices.map(({ gpu }) => gpu.memoryMiB));
  return {
    gpus: Array.from({ length: ranksPerGpu }, () => gpus).flat(),
    environment: { ...sharedGpuEnvironment(ranksPerGpu, { memoryMiB }), ...env },
  };
}
