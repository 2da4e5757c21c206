import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import type { ElementType } from '../../computation.ts';
import type { DeviceMemory } from '../../diagnostics.ts';
import { EngineError } from '../../engine.ts';
import type { BufferId, PjrtClient } from './client.ts';

export interface GpuProperties {
  name: string;
  computeCapability: number;
  memoryMiB: number;
}

/** The exports of ../addon. Its errors have a `code` such as RESOURCE_EXHAUSTED. */
export interface XlaAddon {
  /** Unlike `process.env` in a worker thread, this is visible to native libraries. */
  setEnvironment(name: string, value: string): void;
  loadLibrary(file: string): void;
  /** Checks compatibility without opening a device. Returns the minor version of the plugin's PJRT API. */
  loadPlugin(file: string, isGpu: boolean): number;
  /** @param memoryFraction the share of the GPU's memory that XLA may allocate, or 0 for the CPU */
  open(plugin: string, memoryFraction: number): NativeClient;
  /** The newest CUDA version that the driver supports, for example 13000 for 13.0. */
  driverVersion(): number;
  /** Initializes CUDA. */
  gpuCount(): number;
  gpuProperties(): GpuProperties;
  prepareExit(): void;
}

/** See addon/pjrt/client.h. Marks and memory statistics exist only on a GPU. */
export interface NativeClient
  extends Pick<
    PjrtClient,
    'arrived' | 'wait' | 'destroy' | 'mark' | 'between' | 'clearMarks' | 'resetPeak' | 'reserve' | 'dispose'
  > {
  startCompile(text: string, options: Uint8Array): number;
  isCompiled(id: number): boolean;
  finishCompile(id: number): void;
  tempBytes(executable: number): number;
  outputCount(executable: number): number;
  serialize(executable: number): Uint8Array;
  deserialize(bytes: Uint8Array): number;
  unload(executable: number): void;
  /** Returns the first of the outputs' consecutive ids. */
  execute(executable: number, parameters: Float64Array): BufferId;
  synchronize(): void;
  upload(data: Uint8Array, type: ElementType, shape: readonly number[]): BufferId;
  view(address: number, type: ElementType, shape: readonly number[]): BufferId;
  download(buffer: BufferId, target: Uint8Array): number;
  awaitReady(buffer: BufferId): void;
  address(buffer: BufferId): number;
  hasComputeStream(): boolean;
  adoptProbedStream(): void;
  memory(): DeviceMemory;
}

const loaded = new Map<string, XlaAddon>();

/** @throws EngineError `engineMissing`, which recommends `installCommand` */
export function loadXlaAddon(file: string, installCommand: string): XlaAddon {
  const known = loaded.get(file);
  if (known !== undefined) return known;
  if (!existsSync(file))
    throw new EngineError('engineMissing', `the XLA engine is not installed; run ${installCommand}`);
  try {
    const addon = createRequire(import.meta.url)(file) as XlaAddon;
    // process.exit() skips the cleanup hooks of the main thread.
    process.once('exit', () => addon.prepareExit());
    loaded.set(file, addon);
    return addon;
  } catch (cause) {
    const problem = `the XLA addon cannot be loaded (${(cause as Error).message})`;
    throw new EngineError('engineMissing', `${problem}; remove ${file} and run ${installCommand}`, { cause });
  }
}
