import { EngineError } from '../../engine.ts';
import type { AddonError } from '../../install/addon-api.ts';
import { oneGpuAdvice } from '../../install/cuda/verdict.ts';

const poolAdvice = 'set HAYATE_GPU_ALLOCATOR=pool, which keeps to a limit too, or driver, which does not';

/** Whether the driver cannot map memory to addresses that we choose, which our own allocator needs. Some virtual GPUs cannot. */
export function lacksMapping({ message }: AddonError): boolean {
  return message.includes('cannot map memory');
}

/** Says why the engine could not be opened on a GPU, and what to do. */
export function unusableGpu(error: AddonError): EngineError {
  const isSeveral = /\b(?:[2-9]|[1-9]\d+) GPUs are visible/.test(error.message);
  const advice = isSeveral
    ? oneGpuAdvice
    : lacksMapping(error)
      ? poolAdvice
      : 'npx hayate native doctor says what is missing';
  return new EngineError('engineMissing', `the GPU cannot be used: ${error.message}; ${advice}`, { cause: error });
}
