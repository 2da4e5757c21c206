import { env } from 'node:process';
import type { EngineSettings } from '../engine.ts';
import type { Addon } from '../install/addon-api.ts';
import { installProblem } from '../install/installed.ts';
import { loadAddon } from '../install/load.ts';
import { cpuRelease } from '../install/release.ts';

/** Where tests of the native engine compute: on the GPU if HAYATE_TEST_DEVICE is gpu, otherwise on the CPU. */
export const tested: EngineSettings = {
  device: env['HAYATE_TEST_DEVICE'] === 'gpu' ? 'gpu' : 'cpu',
  precision: 'float32',
};

/** The addon for CPUs. If it is not installed, the suite is skipped and says so. */
export function installedAddon(suite: Mocha.Context): Addon {
  const problem = installProblem(env, 'cpu');
  if (problem !== undefined) {
    console.log(`      left out: ${problem}`);
    suite.skip();
  }
  return loadAddon(cpuRelease, env);
}
