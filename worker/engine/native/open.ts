import { availableParallelism } from 'node:os';
import { env } from 'node:process';
import type { Engine } from '../engine.ts';
import { loadAddon } from '../install/load.ts';
import { cpuRelease } from '../install/release.ts';
import { NativeEngine } from './engine.ts';
import { opsInPlace } from './in-place.ts';
import { sessionConfig } from './session-config.ts';
import { opThreads } from './threads.ts';

/** Opens the engine that `hayate native` has installed. Throws EngineError `engineMissing` if there is none. */
export function openNativeEngine(): Engine {
  const addon = loadAddon(cpuRelease, env);
  const threads = opThreads(env, availableParallelism());
  const context = addon.createContext(sessionConfig(threads), threads);
  return new NativeEngine(addon, context, opsInPlace(addon, context));
}
