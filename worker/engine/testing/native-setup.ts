import { env } from 'node:process';
import type { EngineSettings } from '../engine.ts';
import type { Addon } from '../install/addon-api.ts';
import { installProblem } from '../install/installed.ts';
import { loadAddon } from '../install/load.ts';
import { cpuRelease } from '../install/release.ts';
import { skipTest } from './skip.ts';

/** Settings for XLA engine tests: the GPU if HAYATE_TEST_DEVICE is gpu, otherwise the CPU. */
export const testSettings: EngineSettings = {
  device: env['HAYATE_TEST_DEVICE'] === 'gpu' ? 'gpu' : 'cpu',
  precision: 'float32',
};

/** Loads the CPU addon, or skips the suite with a message if it is not installed. */
export function installedAddon(suite: Mocha.Context): Addon {
  const problem = installProblem(env, 'cpu');
  if (problem !== undefined) skipTest(suite, problem);
  return loadAddon(cpuRelease, env);
}
