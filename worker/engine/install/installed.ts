import { existsSync } from 'node:fs';
import { EngineError } from '../engine.ts';
import { loadPlugin } from './xla/load.ts';
import { xlaPaths } from './xla/paths.ts';

type Environment = Readonly<Record<string, string | undefined>>;

/** Returns the reason that XLA for `device` cannot be loaded, or undefined if it loads. Does not open the device. */
export function installProblem(env: Environment, device: 'cpu' | 'gpu'): string | undefined {
  try {
    loadPlugin(device, env);
    return undefined;
  } catch (error) {
    if (error instanceof EngineError) return error.message;
    throw error;
  }
}

/** Whether the files of XLA for `device` exist. A wrong HAYATE_XLA_PLUGIN is left for the engine to report. */
export function isInstalled(env: Environment, device: 'cpu' | 'gpu'): boolean {
  const { plugin, addon, isExternal } = xlaPaths(env, device);
  // HAYATE_XLA_PLUGIN usually names a CUDA plugin, which must not become the default of CPU jobs.
  return (isExternal ? device === 'gpu' : existsSync(plugin)) && existsSync(addon);
}
