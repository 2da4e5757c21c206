import type { Engine, EngineName, EngineSettings } from '../engine.ts';
import { openEngine } from '../open.ts';
import { openXlaEngine } from '../xla/open.ts';
import { openPjrtClient } from '../xla/pjrt/open.ts';
import { withCompilationCache } from './compilation-cache.ts';
import { testSettings } from './native-setup.ts';

/** Tests of `xla` belong to the native tier. */
export const testEngines = ['wasm', 'xla'] as const;

/** The XLA engine runs on a GPU if HAYATE_TEST_DEVICE is gpu. */
export async function openTestEngine(name: EngineName, overrides: Partial<EngineSettings> = {}): Promise<Engine> {
  if (name !== 'xla') return await openEngine(name);
  const settings = { ...testSettings, deterministic: true, ...overrides };
  return openXlaEngine(settings, withCompilationCache(openPjrtClient(settings.device, process.env)));
}

/** Overrides some members of an engine. */
export function extendEngine<T extends object>(engine: Engine, overrides: T): Engine & T {
  const get = (target: Engine, name: string | symbol): unknown => {
    const member: unknown = Reflect.get(name in overrides ? overrides : target, name);
    return typeof member === 'function' ? member.bind(target) : member;
  };
  return new Proxy(engine, { get }) as Engine & T;
}
