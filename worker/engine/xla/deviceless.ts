import { setTimeout as delay } from 'node:timers/promises';
import { type LoadedPlugin, loadPlugin } from '../../install/xla/load.ts';
import type { Computation } from '../computation.ts';
import type { CompileOptions, Compiler, EngineSettings } from '../engine.ts';
import type { GpuModel } from '../gpu-models.ts';
import { compilationConcurrency, lowerModule, type Module } from './executables.ts';
import { encodeCompileOptions } from './pjrt/addon-client.ts';
import { attempt } from './pjrt/errors.ts';

const pollMs = 10;

/**
 * Compiles for a given GPU model without using a GPU, to find out how much scratch memory each computation needs.
 * Without a GPU, XLA does not autotune, and does not check whether cuDNN supports a fused attention op.
 */
export class DevicelessCompiler implements Pick<Compiler, 'settings' | 'computeCapability' | 'compile' | 'unload'> {
  readonly settings: EngineSettings;
  readonly computeCapability: number;
  readonly #plugin: LoadedPlugin;
  readonly #gpu: GpuModel;
  readonly #keys = new WeakMap<Computation, string>();
  readonly #scratchBytes = new Map<string, number>();

  /** @throws EngineError `engineMissing` if the GPU plugin is not installed */
  constructor(gpu: GpuModel, settings: EngineSettings, env: NodeJS.ProcessEnv) {
    this.settings = settings;
    this.computeCapability = gpu.computeCapability;
    this.#plugin = loadPlugin('gpu', env);
    this.#gpu = gpu;
  }

  async compile(computations: readonly Computation[], { onProgress }: CompileOptions): Promise<string[]> {
    const device = { platform: 'cuda', computeCapability: this.computeCapability, fingerprint: '' } as const;
    const settings = { ...this.settings, isDeviceless: true };
    const modules = computations.map((computation) => lowerModule(computation, device, settings));
    for (const { computation, key } of modules) this.#keys.set(computation, key);
    const missing = modules.filter(({ key }) => !this.#scratchBytes.has(key));
    const queue = [...new Map(missing.map((module) => [module.key, module])).values()];
    const progress = { done: 0, cached: 0, total: queue.length };
    onProgress?.({ ...progress });
    const work = async () => {
      for (let module = queue.pop(); module !== undefined; module = queue.pop()) {
        this.#scratchBytes.set(module.key, await this.#compile(module));
        onProgress?.({ ...progress, done: ++progress.done });
      }
    };
    await Promise.all(Array.from({ length: compilationConcurrency }, work));
    return [...new Set(modules.flatMap(({ notes }) => notes))];
  }

  unload(): void {}

  scratchBytes(computation: Computation): number {
    return this.#scratchBytes.get(this.#keys.get(computation)!)!;
  }

  async #compile({ text, options }: Module): Promise<number> {
    const { addon, file } = this.#plugin;
    const operation = `XLA compilation for the ${this.#gpu.name}`;
    const poll = attempt(operation, () =>
      addon.compileDeviceless(file, targetConfig(this.#gpu), text, encodeCompileOptions(options)),
    );
    for (;;) {
      const bytes = attempt(operation, poll);
      if (bytes !== undefined) return bytes;
      await delay(pollMs);
    }
  }
}

/** XLA's GpuTargetConfigProto, with the limits of each compute capability from the CUDA C++ Programming Guide. */
function targetConfig(gpu: GpuModel): string {
  const [major, minor] = gpu.computeCapability.toFixed(1).split('.');
  const isHopperOrB200 = major === '9' || major === '10';
  const otherSharedKib = gpu.computeCapability === 8 ? 164 : 100;
  const sharedKib = isHopperOrB200 ? 228 : otherSharedKib;
  const fp32CoresPerSm = gpu.computeCapability === 8 ? 64 : 128;
  const device = {
    cuda_compute_capability: `{ major: ${major} minor: ${minor} }`,
    core_count: gpu.multiprocessors,
    fpus_per_core: fp32CoresPerSm,
    clock_rate_ghz: gpu.flopsPerSecond.float32 / (2e9 * fp32CoresPerSm * gpu.multiprocessors),
    device_memory_size: gpu.memoryBytes,
    memory_bandwidth: gpu.memoryBytesPerSecond,
    // Use the A100's cache size for all GPUs. XLA needs it only to compare fusions.
    l2_cache_size: 40 * 2 ** 20,
    threads_per_warp: 32,
    threads_per_block_limit: 1024,
    threads_per_core_limit: sharedKib === 100 ? 1536 : 2048,
    registers_per_block_limit: 65_536,
    registers_per_core_limit: 65_536,
    shared_memory_per_block: 48 * 1024,
    shared_memory_per_block_optin: (sharedKib - 1) * 1024,
    shared_memory_per_core: sharedKib * 1024,
    block_dim_limit_x: 2 ** 31 - 1,
    block_dim_limit_y: 65_535,
    block_dim_limit_z: 65_535,
  };
  const fields = Object.entries(device).map((field) => field.join(': '));
  // Without the version of CUDA, XLA would not call cuBLASLt for FP8.
  const versions = 'runtime_version { major: 13 } dnn_version_info { major: 9 minor: 19 }';
  return `gpu_device_info { ${fields.join(' ')} } platform_name: "CUDA" ${versions}`;
}
