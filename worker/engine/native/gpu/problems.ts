import { EngineError } from '../../engine.ts';
import type { AddonError } from '../../install/addon-api.ts';
import { oneGpuAdvice, visibleGpus } from '../../install/cuda/gpu-support.ts';
import { gpuMemoryLimitMib, limitProblem } from '../../install/cuda/memory-limit.ts';
import type { Gpu } from '../../install/hardware.ts';
import { findGpus } from '../../install/machine.ts';

const poolAdvice = 'set HAYATE_GPU_ALLOCATOR=pool, which also enforces a memory limit, or driver, which does not';

/** Whether the driver lacks the virtual memory management that the custom allocator needs, as on some vGPUs. */
export function isMappingUnsupported({ message }: AddonError): boolean {
  return message.includes('cannot map memory');
}

/** Converts a failure to open the GPU into an actionable error. */
export function unusableGpu(error: AddonError): EngineError {
  const isSeveral = /\b(?:[2-9]|[1-9]\d+) GPUs are visible/.test(error.message);
  const advice = isSeveral
    ? oneGpuAdvice
    : isMappingUnsupported(error)
      ? poolAdvice
      : 'npx hayate native doctor says what is missing';
  return new EngineError('engineMissing', `the GPU cannot be used: ${error.message}; ${advice}`, { cause: error });
}

/**
 * Throws EngineError `engineMissing` if HAYATE_GPU_MEMORY_LIMIT_MIB exceeds the visible GPU's memory, which TensorFlow
 * would silently accept. `find` lists the GPUs and is only called if a limit is set. With no GPU, any limit passes.
 */
export async function checkGpuMemoryLimit(
  env: Readonly<Record<string, string | undefined>>,
  find: () => Promise<readonly Gpu[]> = findGpus,
): Promise<void> {
  const limitMib = gpuMemoryLimitMib(env);
  if (limitMib === undefined) return;
  const [gpu] = visibleGpus({ gpus: await find(), visibleDevices: env['CUDA_VISIBLE_DEVICES'] });
  const problem = gpu && limitProblem(limitMib, gpu);
  if (problem !== undefined) throw new EngineError('engineMissing', `the GPU cannot be used: ${problem}`);
}
