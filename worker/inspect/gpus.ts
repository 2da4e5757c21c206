import { sharedGpuEnvironment } from '../engine/xla/nccl/shared-gpu.ts';
import { type VisibleDevice, visibleDevices } from '../install/cuda/gpu-support.ts';
import { findGpus } from '../install/machine.ts';

export interface OfferedGpus {
  /** Names for CUDA_VISIBLE_DEVICES. A GPU that several ranks share is listed several times. */
  gpus: readonly string[];
  /** The environment for the ranks. If ranks share a GPU, it includes the variables that enable sharing. */
  environment: NodeJS.ProcessEnv;
}

export type VisibleGpus = readonly VisibleDevice[];

export async function visibleGpus(env: NodeJS.ProcessEnv): Promise<VisibleGpus> {
  return visibleDevices({ gpus: await findGpus(), visibleDevices: env['CUDA_VISIBLE_DEVICES'] });
}

/** Lists the GPUs for `ranks` ranks. If HAYATE_SHARE_GPU=1 and there are too few GPUs, each is listed several times. */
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
