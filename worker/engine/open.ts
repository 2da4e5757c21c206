import { type EagerEngine, type Engine, type EngineName, type EngineSettings, hostFloat32 } from './engine.ts';
import { openCpuEngine } from './tfjs/cpu.ts';
import { openNodeEngine } from './tfjs/node.ts';
import { openWasmEngine } from './tfjs/wasm.ts';
import { openXlaEngine } from './xla/open.ts';

/** Opens an engine for the calling thread. Throws EngineError `engineMissing` if it is not installed. */
export function openEngine(name: Exclude<EngineName, 'xla'>, settings?: EngineSettings): Promise<EagerEngine>;
export function openEngine(name: EngineName, settings?: EngineSettings): Promise<Engine>;
export async function openEngine(name: EngineName, settings: EngineSettings = hostFloat32): Promise<Engine> {
  switch (name) {
    case 'wasm':
      return openWasmEngine();
    case 'cpu':
      return openCpuEngine();
    case 'node':
      return openNodeEngine(settings.device);
    case 'xla':
      return openXlaEngine(settings);
  }
}
