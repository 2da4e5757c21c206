import { existsSync } from 'node:fs';
import { EngineError } from '../engine.ts';
import { cachePaths } from './cache.ts';
import { loadAddon } from './load.ts';
import { cpuRelease } from './release.ts';
import { loadPlugin } from './xla/load.ts';
import { xlaPaths } from './xla/paths.ts';

type Environment = Readonly<Record<string, string | undefined>>;

/** What `hayate native` installs: libtensorflow, XLA's CPU plugin, or XLA's CUDA plugin. */
export type InstallTarget = 'cpu' | 'xla' | 'gpu';

/** Returns the reason `target` cannot be loaded, or undefined if it loads. Does not open a device. */
export function installProblem(env: Environment, target: InstallTarget = 'cpu'): string | undefined {
  try {
    if (target === 'cpu') loadAddon(cpuRelease, env);
    else loadPlugin(target === 'gpu' ? 'gpu' : 'cpu', env);
    return undefined;
  } catch (error) {
    if (error instanceof EngineError) return error.message;
    throw error;
  }
}

/** Whether the files of `target` exist. A wrong HAYATE_XLA_PLUGIN is left for the engine to report. */
export function isInstalled(env: Environment, target: InstallTarget = 'cpu'): boolean {
  if (target === 'cpu') {
    const { library, addon } = cachePaths(env, cpuRelease);
    return existsSync(library) && existsSync(addon);
  }
  const { plugin, addon, isExternal } = xlaPaths(env, target === 'gpu' ? 'gpu' : 'cpu');
  return (isExternal || existsSync(plugin)) && existsSync(addon);
}
