import { env } from 'node:process';
import type { EngineSettings } from '../engine.ts';

/** Settings for XLA engine tests: the GPU if HAYATE_TEST_DEVICE is gpu, otherwise the CPU. */
export const testSettings: EngineSettings = {
  device: env['HAYATE_TEST_DEVICE'] === 'gpu' ? 'gpu' : 'cpu',
  precision: 'float32',
};
