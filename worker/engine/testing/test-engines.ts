import type { Engine, EngineName, EngineSettings } from '../engine.ts';
import { openEngine } from '../open.ts';
import { testSettings } from './native-setup.ts';

/** Tests of `xla` belong to the native tier. */
export const testEngines = ['wasm', 'xla'] as const;

/** The XLA engine runs on a GPU if HAYATE_TEST_DEVICE is gpu. */
export function openTestEngine(name: EngineName, settings: Partial<EngineSettings> = {}): Promise<Engine> {
  return openEngine(name, name === 'xla' ? { ...testSettings, deterministic: true, ...settings } : undefined);
}

/** Overrides some members of an engine. */
export function extendEngine<T extends object>(engine: Engine, overrides: T): Engine & T {
  const get = (target: Engine, name: string | symbol): unknown => {
    const member: unknown = Reflect.get(name in overrides ? overrides : target, name);
    return typeof member === 'function' ? member.bind(target) : member;
  };
  return new Proxy(engine, { get }) as Engine & T;
}
