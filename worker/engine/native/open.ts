import { availableParallelism } from 'node:os';
import { env } from 'node:process';
import { type Engine, type EngineSettings, hostFloat32 } from '../engine.ts';
import type { Addon, Context } from '../install/addon-api.ts';
import { loadAddon } from '../install/load.ts';
import { releaseOf } from '../install/release.ts';
import { verifyCustomOps } from './custom-ops.ts';
import { NativeEngine } from './engine.ts';
import { openOnGpu } from './gpu/context.ts';
import { gpuSettings } from './gpu-settings.ts';
import { opsInPlace } from './in-place.ts';
import { sessionConfig } from './session-config.ts';
import { opThreads } from './threads.ts';

/** Opens the engine that `hayate native` has installed. Throws EngineError `engineMissing` if there is none. */
export function openNativeEngine(settings: EngineSettings = hostFloat32): Engine {
  const log = (line: string) => console.error(line);
  const addon = loadAddon(releaseOf(settings.device), env);
  const threads = opThreads(env, availableParallelism());
  const gpu = settings.device === 'gpu' ? gpuSettings(settings.precision, env) : undefined;
  const context = gpu === undefined ? onCpu(addon, threads) : openOnGpu(addon, gpu, threads, log);
  const forwarding = opsInPlace(addon, context);
  if (gpu === undefined) return new NativeEngine(addon, context, forwarding);
  const custom = verifyCustomOps(addon, context, log);
  return new NativeEngine(addon, context, forwarding, 'gpu', gpu.imageFormats, gpu.deterministic, custom);
}

function onCpu(addon: Addon, threads: number): Context {
  return addon.createContext(sessionConfig({ opThreads: threads }), '/device:CPU:0', threads);
}
