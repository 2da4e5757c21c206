import { parseQuantity } from '@hayate/crds/quantity.ts';
import { withBodies } from '../engine/chunked.ts';
import { tensorBytes } from '../engine/computation.ts';
import {
  allowancesOf,
  autotuningBytesOf,
  capacityOf,
  crowdedGpuAdvice,
  defaultBudgetOf,
  type GpuMemory,
  type PlannedMemory,
  poolBytesOf,
  type Ranks,
  roomyBytesOf,
} from '../engine/device-memory.ts';
import { type Compiler, computationOf, type Engine, type EngineSettings, type MemoryPool } from '../engine/engine.ts';
import { type GpuModel, gpuModelOf } from '../engine/gpu-models.ts';
import { EngineError } from '../errors/engine-error.ts';
import { formatBytes } from '../format.ts';
import { type Graph, inputsOf, type Node, type Value } from '../graph/graph.ts';
import { isContraction } from '../graph/kernel-kinds.ts';
import { estimateSegmentBytes } from './segments/estimate-bytes.ts';

/** Only a compiler with a device has a pool, and can check kernels. */
type PlanCompiler = Pick<Compiler, 'settings' | 'computeCapability' | 'compile' | 'unload'> &
  Partial<Pick<Compiler, 'pool' | 'expertKernels'>>;

/** What the planner needs to know about an engine. */
export interface PlanTarget {
  /** Peak bytes that a node allocates while it runs. */
  bytesOf: (graph: Graph) => (node: Node) => number;
  /** Set if the step runs as compiled segments. */
  compiler?: PlanCompiler | undefined;
  /** Undefined for CPUs, and for a GPU of an unknown model. */
  gpu?: GpuModel | undefined;
  /** Undefined for CPUs, and if the memory is unlimited. */
  memory?: GpuMemory | undefined;
  isEstimate?: boolean;
}

export function targetOf(engine: Engine): PlanTarget {
  return {
    bytesOf: (graph) => nodeBytes(engine, graph),
    compiler: engine.compiler,
    gpu: engine.allReduce && gpuModelOf(engine.allReduce.device),
    memory: engine.compiler?.pool?.gpu,
  };
}

export interface MemoryOptions {
  /** The limit for a rank's predicted peak memory. By default there is no limit. */
  budgetBytes?: number | undefined;
  /**
   * Returns the memory budget if the job ran on the given ranks. The budget depends on the number of ranks, because the
   * GPU memory that NCCL needs for itself does too.
   */
  budgetBytesOn?: ((ranks: Ranks) => number) | undefined;
  /** Returns the largest peak that leaves the pool all its headroom. Unset if the job has no reason to prefer that. */
  roomyBytesOn?: ((ranks: Ranks) => number) | undefined;
  /** The job's `memory.budget` setting. Unlike `budgetBytes`, it is not capped at the GPU's capacity. */
  requestedBudgetBytes?: number | undefined;
  /** The job's `memory.headroom` setting. */
  requestedHeadroomBytes?: number | undefined;
  /**
   * Reserves the GPU memory pool before a plan is compiled. Returns the pool's size, which is at least `peakBytes`.
   * @throws EngineError `outOfMemory` if other processes hold too much of the GPU's memory
   */
  reservePool?: ((peakBytes: number, needs?: PoolNeeds) => number) | undefined;
}

/** What a pool needs room for, apart from the plan's peak. */
export interface PoolNeeds {
  /** See {@link largestAutotuningBytes}. */
  autotuningBytes: number;
  hasConvolutions: boolean;
}

export interface PoolSizes {
  peakBytes: number;
  poolBytes: number;
}

/** The minimum pool size. It leaves room for the 64 MiB of guard buffers that XLA's autotuner allocates at startup. */
const minPoolBytes = 128 * 2 ** 20;

/**
 * Resolves `memory.budget`. On a CPU, there is no default budget. On a GPU, the budget is capped at the GPU's capacity.
 * @param pool the GPU memory pool to reserve. If omitted, the pool's size is only computed, assuming an idle GPU.
 * @param onReserved is called even if the pool is too small
 */
export function memoryOptionsOf(
  { budget, headroom }: { budget?: string | undefined; headroom?: string | undefined },
  { memory }: PlanTarget,
  ranks: Ranks,
  pool?: MemoryPool,
  onReserved?: (sizes: PoolSizes) => void,
): MemoryOptions {
  const requestedBytes = parseQuantity(budget);
  if (memory === undefined) return { budgetBytes: requestedBytes };
  const headroomBytes = parseQuantity(headroom);
  const budgetBytesOn = (on: Ranks) => Math.min(capacityOf(memory, on), requestedBytes ?? defaultBudgetOf(memory, on));
  const budgetBytes = budgetBytesOn(ranks);
  const reservePool = (
    peakBytes: number,
    { autotuningBytes = 0, hasConvolutions = false }: Partial<PoolNeeds> = {},
  ) => {
    const freeBytes = pool?.freeBytes();
    // The estimate for convolutions can be far too low. If the user has set a budget for them, reserve all of it.
    const reservesBudget = hasConvolutions && requestedBytes !== undefined;
    const planned: PlannedMemory = {
      bytes: reservesBudget ? budgetBytes : peakBytes,
      omitsConvolutionWorkspaces: hasConvolutions && !reservesBudget,
      headroomBytes,
    };
    // Apply the rank's limit last. The limit caps only the pool, so the driver needs no spare memory within the limit.
    const capacityBytes = capacityOf({ totalBytes: memory.totalBytes }, ranks, freeBytes);
    const limitedBytes = Math.min(poolBytesOf(planned, capacityBytes, autotuningBytes), memory.limitBytes ?? Infinity);
    const wantedBytes = Math.max(minPoolBytes, limitedBytes);
    const poolBytes = pool?.reserve(wantedBytes) ?? wantedBytes;
    onReserved?.({ peakBytes, poolBytes });
    if (poolBytes >= peakBytes) return poolBytes;
    const { executablesBytes, communicatorsBytes } = allowancesOf(memory, ranks);
    throw new EngineError(
      'outOfMemory',
      `the plan needs ${formatBytes(peakBytes)}, but its pool has ${formatBytes(poolBytes)}: of the GPU's ` +
        `${formatBytes(memory.totalBytes)}, ${formatBytes(freeBytes!)} were free, and executables and NCCL need ` +
        `${formatBytes(executablesBytes + communicatorsBytes)}; ${crowdedGpuAdvice}, or set a lower memory.budget`,
    );
  };
  // A job that states only its budget has said how much of the GPU it wants to fill.
  const wantsHeadroom = requestedBytes === undefined || headroom !== undefined;
  const roomyBytesOn = wantsHeadroom ? (on: Ranks) => roomyBytesOf(memory, on, headroomBytes) : undefined;
  const requested = { requestedBudgetBytes: requestedBytes, requestedHeadroomBytes: headroomBytes };
  return { budgetBytes, budgetBytesOn, roomyBytesOn, ...requested, reservePool };
}

/** The most memory that XLA needs to autotune a single matmul or convolution in `segments`. */
export function largestAutotuningBytes(segments: readonly Node[]): number {
  const sizes = segments
    .map(computationOf)
    .flatMap(withBodies)
    .flatMap(({ calls, values }) => {
      const sizesOf = (ids: readonly number[]) => ids.map((id) => tensorBytes(values[id]!));
      return calls
        .filter(isContraction)
        .map((call) => autotuningBytesOf(sizesOf(inputsOf(call)), sizesOf(call.outputs)));
    });
  return sizes.reduce((largest, bytes) => Math.max(largest, bytes), 0);
}

/** Returns a `bytesOf` function that estimates the memory of each node without compiling the node. */
export function estimatedBytes({ compiler, bytesOf }: PlanTarget): PlanTarget['bytesOf'] {
  if (compiler === undefined) return bytesOf;
  const { settings, computeCapability } = compiler;
  const gpu = settings.device === 'gpu' ? { ...settings, computeCapability } : undefined;
  return () => oncePerNode((node) => estimateSegmentBytes(computationOf(node), gpu));
}

/**
 * Memoizes `bytesOf`. The planner compares several variants of a training step, so it asks about each node repeatedly.
 */
export function oncePerNode(bytesOf: (node: Node) => number): (node: Node) => number {
  const known = new Map<Node, number>();
  return (node) => known.get(node) ?? (known.set(node, bytesOf(node)).get(node) as number);
}

/**
 * Creates a target that estimates memory without compiling, for example on a machine that lacks the job's engine.
 * @param isCompiled whether the job runs on XLA
 * @param gpu by default, a Hopper GPU with unlimited memory
 */
export function estimatedTarget(
  settings: EngineSettings,
  isCompiled = settings.device === 'gpu',
  gpu?: GpuModel,
): PlanTarget {
  const eager = { bytesOf: outputBytes, isEstimate: true };
  if (!isCompiled) return eager;
  const computeCapability = settings.device === 'cpu' ? 0 : (gpu?.computeCapability ?? 9);
  const compiler = { settings, computeCapability, compile: () => Promise.resolve([]), unload: () => {} };
  const memory = gpu && { totalBytes: gpu.memoryBytes };
  return { ...eager, compiler, gpu, memory, bytesOf: estimatedBytes({ ...eager, compiler }) };
}

export function nodeBytes(engine: Engine, graph: Graph): (node: Node) => number {
  const valueOf = (id: number) => graph.values[id] as Value;
  return oncePerNode((node) => engine.runBytes(node, valueOf));
}

/** Bytes of a node's outputs, excluding engine-specific temporaries. */
export function outputBytes(graph: Graph): (node: Node) => number {
  return ({ outputs }) => outputs.reduce((sum, id) => sum + (graph.values[id] as Value).bytes, 0);
}
