import { env } from 'node:process';
import { EngineError } from '../../errors/engine-error.ts';
import { loadPlugin } from '../../install/xla/load.ts';
import { type EngineSettings } from '../engine.ts';

/** Settings for XLA engine tests: the GPU if HAYATE_TEST_DEVICE is gpu, otherwise the CPU. */
export const testSettings: EngineSettings = {
  device: env['HAYATE_TEST_DEVICE'] === 'gpu' ? 'gpu' : 'cpu',
  precision: 'float32',
};

/** Returns the reason that XLA for `device` cannot be loaded, or undefined if it loads. Does not open the device. */
export function installProblem(env: NodeJS.ProcessEnv, device: 'cpu' | 'gpu'): string | undefined {
  try {
    loadPlugin(device, env);
    return undefined;
  } catch (error) {
    if (error instanceof EngineError) return error.message;
    throw error;
  }
}
