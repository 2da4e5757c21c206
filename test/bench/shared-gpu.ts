import { visibleGpus } from '../../worker/engine/install/cuda/verdict.ts';
import { findGpus } from '../../worker/engine/install/machine.ts';
import { startMps, withoutMps } from '../../worker/engine/native/gpu/mps.ts';
import { sharedGpuEnvironment } from '../../worker/engine/native/gpu/shared-gpu.ts';

/** Calls `run` with the environment that lets `worldSize` processes share the first GPU. */
export async function onSharedGpu<T>(
  world: number,
  env: NodeJS.ProcessEnv,
  run: (env: NodeJS.ProcessEnv) => Promise<T>,
): Promise<T> {
  const [gpu] = visibleGpus({ gpus: await findGpus(), visibleDevices: env['CUDA_VISIBLE_DEVICES'] });
  const sharing = gpu && sharedGpuEnvironment(world, gpu);
  const mps = await startMps(env);
  if (mps === undefined) console.error(withoutMps);
  try {
    return await run({ ...sharing, ...env, ...mps?.environment });
  } finally {
    await mps?.stop();
  }
}
