import { existsSync } from 'node:fs';
import { EngineError, type EngineSettings } from '../engine.ts';
import { cachePaths } from './cache.ts';
import { loadAddon } from './load.ts';
import { releaseOf } from './release.ts';

/** Why the native engine cannot be used on this machine. Undefined if it can. */
export function installProblem(
  env: Readonly<Record<string, string | undefined>>,
  device: EngineSettings['device'] = 'cpu',
): string | undefined {
  try {
    loadAddon(releaseOf(device), env);
    return undefined;
  } catch (error) {
    if (error instanceof EngineError) return error.message;
    throw error;
  }
}

/** Whether `hayate native` has installed the engine for `device`. Only looks for its files. */
export function isInstalled(
  env: Readonly<Record<string, string | undefined>>,
  device: EngineSettings['device'] = 'cpu',
): boolean {
  const { library, addon } = cachePaths(env, releaseOf(device));
  return existsSync(library) && existsSync(addon);
}
