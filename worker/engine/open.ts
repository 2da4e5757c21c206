import { env } from 'node:process';
import { type Engine, type EngineName, type EngineSettings, hostFloat32 } from './engine.ts';
import { checkGpuMemoryLimit } from './native/gpu/problems.ts';
import { openNativeEngine } from './native/open.ts';
import { openCpuEngine } from './tfjs/cpu.ts';
import { openNodeEngine } from './tfjs/node.ts';
import { openWasmEngine } from './tfjs/wasm.ts';

/** Opens an engine for the calling thread. Throws EngineError `engineMissing` if it is not installed. */
export async function openEngine(name: EngineName, settings: EngineSettings = hostFloat32): Promise<Engine> {
  switch (name) {
    case 'wasm':
      return openWasmEngine();
    case 'cpu':
      return openCpuEngine();
    case 'node':
      return openNodeEngine();
    case 'native':
      if (settings.device === 'gpu') await checkGpuMemoryLimit(env);
      return openNativeEngine(settings);
  }
}
