import { createHash } from 'node:crypto';
import { availableParallelism } from 'node:os';
import { EngineError } from '../../errors/engine-error.ts';
import type { AttentionTarget } from '../attention-choice.ts';
import { chunkedKernel, withBodies } from '../chunked.ts';
import type { Computation } from '../computation.ts';
import { type CompileOptions, type EngineSettings, type ExecutableStore } from '../engine.ts';
import { lowerComputation } from './lowering/lower.ts';
import type { Executable, PjrtClient, XlaOptions } from './pjrt/client.ts';

/** Concurrency is limited because each compilation needs host memory, and GPU memory for autotuning. */
export const compilationConcurrency = Math.min(8, availableParallelism());

const maxRefusalLength = 300;

/** The loaded executables of an engine. Computations with the same StableHLO text are compiled once. */
export class Executables {
  readonly #client: PjrtClient;
  readonly #settings: EngineSettings;
  readonly #concurrency: number;
  readonly #byKey = new Map<string, Executable>();
  readonly #byComputation = new WeakMap<Computation, { key: string; executable: Executable }>();
  /** The number of computations that use each executable. */
  readonly #references = new Map<Executable, number>();
  /** Warnings for the user, by module key. Only modules that had to be recompiled without cuDNN have an entry. */
  readonly #fallbackNotes = new Map<string, readonly string[]>();

  constructor(client: PjrtClient, settings: EngineSettings, concurrency: number) {
    this.#client = client;
    this.#settings = settings;
    this.#concurrency = concurrency;
  }

  async compile(computations: readonly Computation[], { store, onProgress }: CompileOptions): Promise<string[]> {
    const modules = computations.map((computation) => this.#lower(computation));
    const missing = new Map(modules.flatMap((module) => (this.#byKey.has(module.key) ? [] : [[module.key, module]])));
    // Compile the largest modules first, so that no long compilation runs alone at the end. `pop` takes the largest.
    const queue = [...missing.values()].sort((a, b) => a.text.length - b.text.length);
    const progress = { done: 0, cached: 0, total: queue.length };
    onProgress?.({ ...progress });
    const add = async (module: Module) => {
      const [executable, isCached] = await this.#loadOrCompile(module, store);
      this.#byKey.set(module.key, executable);
      progress.done += 1;
      progress.cached += isCached ? 1 : 0;
      onProgress?.({ ...progress });
    };
    // If compiling a module runs out of memory, retry it alone at the end. Concurrent compilations share one GPU memory
    // pool for autotuning, and XLA fails instead of waiting for memory.
    const crowdedOut: Module[] = [];
    const work = async () => {
      for (let module = queue.pop(); module !== undefined; module = queue.pop()) {
        try {
          await add(module);
        } catch (error) {
          if (!(error instanceof EngineError && error.code === 'outOfMemory')) {
            queue.length = 0;
            throw error;
          }
          crowdedOut.push(module);
        }
      }
    };
    // A caller may go on after an error, so no compilation is left running.
    const outcomes = await Promise.allSettled(Array.from({ length: this.#concurrency }, work));
    for (const outcome of outcomes) if (outcome.status === 'rejected') throw outcome.reason;
    for (const module of crowdedOut) await add(module);
    // On a GPU, each computation gets its own copy of the executable. A shared executable would have to update the
    // buffer addresses in its CUDA graphs on every call.
    const used = new Set<string>();
    for (const { computation, key } of modules) {
      if (this.#byComputation.has(computation)) continue;
      const shared = this.#byKey.get(key) as Executable;
      const executable = used.has(key) && this.#client.platform === 'cuda' ? this.#copy(shared) : shared;
      this.#byComputation.set(computation, { key, executable });
      this.#references.set(executable, (this.#references.get(executable) ?? 0) + 1);
      used.add(key);
    }
    return [...new Set(modules.flatMap(({ key, notes }) => this.#fallbackNotes.get(key) ?? notes))];
  }

  unload(computations: Iterable<Computation>): void {
    for (const computation of computations) {
      const known = this.#byComputation.get(computation);
      if (known === undefined) continue;
      const { key, executable } = known;
      this.#byComputation.delete(computation);
      const left = (this.#references.get(executable) as number) - 1;
      this.#references.set(executable, left);
      if (left > 0) continue;
      this.#references.delete(executable);
      if (this.#byKey.get(key) === executable) this.#byKey.delete(key);
      this.#client.unload(executable);
    }
  }

  /** Returns a computation's executable. If {@link compile} has not built it, compiles it synchronously. */
  of(computation: Computation): Executable {
    const known = this.#byComputation.get(computation);
    if (known !== undefined) return known.executable;
    const module = this.#lower(computation);
    const executable = this.#byKey.get(module.key) ?? this.#compileSync(module);
    this.#byKey.set(module.key, executable);
    return executable;
  }

  #compileSync(module: Module): Executable {
    try {
      return this.#client.compileSync(module.text, module.options);
    } catch (error) {
      return this.#compileSync(this.#withPlainAttention(module, error));
    }
  }

  #lower(computation: Computation, cudnnRefusal?: string): Module {
    return lowerModule(computation, this.#client, { ...this.#settings, cudnnRefusal });
  }

  async #loadOrCompile(module: Module, store: ExecutableStore | undefined): Promise<[Executable, isCached: boolean]> {
    const cached = this.#load(await store?.get(module.key));
    try {
      return [cached ?? (await this.#compileAndStore(module, store)), cached !== undefined];
    } catch (error) {
      return await this.#loadOrCompile(this.#withPlainAttention(module, error), store);
    }
  }

  /**
   * After a failed compilation, lowers the module again without cuDNN's attention. cuDNN errors have no distinct code,
   * so any `kernelFailed` error of a module that calls cuDNN is retried. An unrelated error will simply occur again.
   * @throws `error` if cuDNN cannot be its cause
   */
  #withPlainAttention({ computation, key, text }: Module, error: unknown): Module {
    if (!(error instanceof EngineError && error.code === 'kernelFailed' && text.includes('__cudnn$'))) throw error;
    const plain = this.#lower(computation, error.message.replace(/\s+/g, ' ').slice(0, maxRefusalLength));
    this.#fallbackNotes.set(key, plain.notes);
    return plain;
  }

  /** Deserializes a cached executable. If the PJRT plugin rejects it, returns undefined, and the caller recompiles. */
  #load(bytes: Uint8Array | undefined): Executable | undefined {
    if (bytes === undefined) return undefined;
    try {
      return this.#client.deserialize(bytes);
    } catch (error) {
      if (error instanceof EngineError) return undefined;
      throw error;
    }
  }

  #copy(executable: Executable): Executable {
    return this.#client.deserialize(this.#client.serialize(executable));
  }

  async #compileAndStore({ key, text, options }: Module, store: ExecutableStore | undefined): Promise<Executable> {
    const executable = await this.#client.compile(text, options);
    await store?.put(key, this.#client.serialize(executable));
    return executable;
  }
}

export interface Module {
  computation: Computation;
  key: string;
  text: string;
  options: XlaOptions;
  notes: readonly string[];
}

/** Lowers a computation, and chooses XLA's options. Modules with the same `key` have the same executable. */
export function lowerModule(
  computation: Computation,
  { platform, computeCapability, fingerprint }: Pick<PjrtClient, 'platform' | 'computeCapability' | 'fingerprint'>,
  settings: Omit<AttentionTarget, 'computeCapability'>,
): Module {
  const { text, notes, loopIterations } = lowerComputation(computation, { ...settings, platform, computeCapability });
  const options =
    platform === 'cuda' ? gpuOptionsOf(computation, settings.deterministic, loopIterations) : cpuOptionsOf(computation);
  const key = createHash('sha256')
    .update(JSON.stringify([fingerprint, options]))
    .update(text)
    .digest('hex');
  return { computation, key, text, options, notes };
}

/**
 * Disables XNNPACK. Its large matmuls keep using a weight's old values after the weight is updated in place. Training
 * would silently compute its loss and gradients from stale weights.
 */
const cpuOptions: XlaOptions = { xla_cpu_use_xnnpack: false };

/**
 * Options that make weight updates bitwise identical on all CPU types. Each rank updates its own copy of the weights,
 * and the copies must stay equal. The options allow only SSE4.2, and no library that selects kernels at run time. With
 * AVX, XLA would use an approximate reciprocal square root, which Intel and AMD round differently.
 */
const portableCpuOptions: XlaOptions = {
  ...cpuOptions,
  xla_cpu_max_isa: 'SSE4_2',
  xla_cpu_experimental_ynn_fusion_type: '',
};

function cpuOptionsOf(computation: Computation): XlaOptions {
  if (computation.isReplicated) return portableCpuOptions;
  const calls = withBodies(computation).flatMap((each) => each.calls);
  const hasExperts = calls.some(({ kernel }) => kernel.startsWith('GroupedLinear'));
  const hasChunks = calls.some(({ kernel }) => kernel === 'Barrier' || kernel === chunkedKernel);
  return {
    ...cpuOptions,
    // Disable XLA's fusion emitters for MoE layers. These layers use row gathers, which run three times slower with the
    // fusion emitters.
    ...(hasExperts && { xla_cpu_use_fusion_emitters: false }),
    // Schedule chunks for low memory. XLA's default scheduler for CPUs interleaves the chunks of a loss despite their
    // barriers, so the chunks would save nothing.
    ...(hasChunks && { xla_cpu_enable_concurrency_optimized_scheduler: false }),
    // Keep the barriers, which this pass deletes before fusion. Without them, the work of a residual stream or of an
    // unrolled loop grows with the square of its length, and the logits of all chunks of a loss are in memory at once.
    xla_disable_hlo_passes: 'cse_barrier_expander',
  };
}

function gpuOptionsOf(
  { isReplicated = false, runsOnce }: Computation,
  deterministic: boolean | undefined,
  loopIterations: number,
): XlaOptions {
  return {
    xla_gpu_exclude_nondeterministic_ops: deterministic || isReplicated,
    // Keep bf16 activations in bf16. With excess precision, XLA may store them in f32 between two kernels.
    xla_allow_excess_precision: false,
    // Use cuBLASLt for matmuls. It fuses bias and residual additions, and needs far less autotuning than Triton.
    xla_gpu_enable_triton_gemm: false,
    ...(loopIterations >= minRecurrentIterations && recurrentOptions),
    ...(runsOnce && { xla_gpu_autotune_level: 0 }),
  };
}

const minRecurrentIterations = 32;

/**
 * Options for recurrent networks, which are limited by the latency of small kernels. They select Triton's low-latency
 * matmuls, and let independent kernels overlap. For other models, overlapping gains little and costs memory.
 */
const recurrentOptions = { xla_gpu_enable_triton_gemm: true, xla_gpu_command_buffer_scheduling_mode: 'CONCURRENT' };
