import { type EagerEngine, type Engine, type EngineName, type EngineSettings, hostFloat32 } from './engine.ts';
import { KernelEngine } from './tfjs/kernel-engine.ts';
import { MeteredWasm } from './tfjs/metered-wasm.ts';
import { NodeDevice } from './tfjs/node.ts';
import { loadWasmModule, WasmDevice } from './tfjs/wasm.ts';
import { openXlaEngine } from './xla/open.ts';

/** Opens an engine for the calling thread. Throws EngineError `engineMissing` if the engine is not installed. */
export function openEngine(name: Exclude<EngineName, 'xla'>, settings?: EngineSettings): Promise<EagerEngine>;
export function openEngine(name: EngineName, settings?: EngineSettings): Promise<Engine>;
export async function openEngine(name: EngineName, settings: EngineSettings = hostFloat32): Promise<Engine> {
  switch (name) {
    case 'wasm':
      return new KernelEngine(new WasmDevice(new MeteredWasm(await loadWasmModule())));
    case 'node':
      return new KernelEngine(new NodeDevice(settings.device));
    case 'xla':
      return openXlaEngine(settings);
  }
}
