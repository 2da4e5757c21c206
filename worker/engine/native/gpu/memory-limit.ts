import { EngineError } from '../../engine.ts';
import { gpuMemoryLimitMib, limitProblem } from '../../install/cuda/memory-limit.ts';
import { visibleGpus } from '../../install/cuda/verdict.ts';
import type { Gpu } from '../../install/hardware.ts';
import { findGpus } from '../../install/machine.ts';

/**
 * Throws EngineError `engineMissing` if HAYATE_GPU_MEMORY_LIMIT_MIB is more than the visible GPU has. TensorFlow itself would take what
 * there is without a word. `find` lists the GPUs, and is called only if there is a limit. If it finds none, any limit is accepted.
 */
export async function refuseLimitAboveGpu(
  env: Readonly<Record<string, string | undefined>>,
  find: () => Promise<readonly Gpu[]> = findGpus,
): Promise<void> {
  const limitMib = gpuMemoryLimitMib(env);
  if (limitMib === undefined) return;
  const [gpu] = visibleGpus({ gpus: await find(), visibleDevices: env['CUDA_VISIBLE_DEVICES'] });
  const problem = gpu && limitProblem(limitMib, gpu);
  if (problem !== undefined) throw new EngineError('engineMissing', `the GPU cannot be used: ${problem}`);
}
