import { existsSync } from 'node:fs';
import { EngineError, type EngineSettings } from '../engine.ts';
import { cachePaths } from './cache.ts';
import { loadAddon } from './load.ts';
import { releaseOf } from './release.ts';

/** Returns the reason the native engine cannot be loaded, or undefined if it loads. */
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

/** Whether the engine's files for `device` exist. Does not load them. */
export function isInstalled(
  env: Readonly<Record<string, string | undefined>>,
  device: EngineSettings['device'] = 'cpu',
): boolean {
  const { library, addon } = cachePaths(env, releaseOf(device));
  return existsSync(library) && existsSync(addon);
}
