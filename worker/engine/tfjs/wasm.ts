import type { Engine } from '../engine.ts';
import type { Device } from './device.ts';
import { KernelEngine } from './kernel-engine.ts';
import { MeteredWasm } from './metered-wasm.ts';
import { ShapeBackend, shapeDevice, wasmDevice } from './shape-backend.ts';
import { dryRun, loadWasmModule } from './wasm-module.ts';

/**
 * The default engine: TensorFlow.js's WASM backend, with custom kernels in place of missing, incorrect or slow ones.
 * All engines in a process share one heap of at most 4 GiB.
 */
export async function openWasmEngine(): Promise<Engine> {
  const backend = new MeteredWasm(await loadWasmModule());
  const measure = (body: (device: Device) => void) => dryRun(() => body(shapeDevice(new ShapeBackend())));
  return new KernelEngine(wasmDevice(backend), measure, () => performance.now());
}
