import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { EngineError } from '../engine.ts';
import type { Addon } from './addon-api.ts';
import { cachePaths } from './cache.ts';
import type { Release } from './release.ts';

/** Loads the addon. Throws {@link EngineError} `engineMissing` if it is not installed or cannot be loaded. */
export function loadAddon(release: Release, env: Readonly<Record<string, string | undefined>>): Addon {
  const { addon, library } = cachePaths(env, release);
  if (!existsSync(addon) || !existsSync(library)) {
    throw new EngineError('engineMissing', 'the native engine is not installed here; run npx hayate native cpu');
  }
  let loaded: Addon;
  try {
    loaded = createRequire(import.meta.url)(addon) as Addon;
  } catch (error) {
    const message = error instanceof Error ? error.message : String(error);
    throw new EngineError(
      'engineMissing',
      `the native engine cannot be loaded (${message}); remove ${addon} and run npx hayate native cpu`,
      { cause: error },
    );
  }
  if (loaded.version() !== release.version) {
    throw new EngineError(
      'engineMissing',
      `the installed TensorFlow is ${loaded.version()}, expected ${release.version}; remove ${library} and run npx hayate native cpu`,
    );
  }
  return loaded;
}
