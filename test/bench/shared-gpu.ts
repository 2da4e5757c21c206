import { noMpsWarning, startMps } from '../../worker/engine/xla/nccl/mps.ts';
import { sharedGpuEnvironment } from '../../worker/engine/xla/nccl/shared-gpu.ts';
import { visibleGpus } from '../../worker/install/cuda/gpu-support.ts';
import { findGpus } from '../../worker/install/machine.ts';

/** Calls `run` with the environment that lets `worldSize` processes share the first GPU. */
export async function onSharedGpu<T>(
  worldSize: number,
  env: NodeJS.ProcessEnv,
  run: (env: NodeJS.ProcessEnv) => Promise<T>,
): Promise<T> {
  const [gpu] = visibleGpus({ gpus: await findGpus(), visibleDevices: env['CUDA_VISIBLE_DEVICES'] });
  const sharing = gpu && sharedGpuEnvironment(worldSize, gpu);
  const mps = await startMps(env);
  if (mps === undefined) console.error(noMpsWarning);
  try {
    return await run({ ...sharing, ...env, ...mps?.environment });
  } finally {
    await mps?.stop();
  }
}
