import { parseQuantity } from '@hayate/crds/quantity.ts';
import { type Compiler, computationOf, type Engine, type EngineSettings } from '../engine/engine.ts';
import { allocatorFraction, type GpuModel, gpuModelOf } from '../engine/gpu-models.ts';
import type { Graph, Node, Value } from '../graph/graph.ts';
import { estimateSegmentBytes } from './segments/estimate-bytes.ts';

/** What the planner needs to know about an engine. */
export interface PlanTarget {
  /** Peak bytes that a node allocates while it runs. */
  bytesOf: (graph: Graph) => (node: Node) => number;
  /** Set if the step runs as compiled segments. */
  compiler?: Pick<Compiler, 'settings' | 'computeCapability' | 'compile' | 'unload'> | undefined;
  /** Undefined for CPUs, and for a GPU of an unknown model. */
  gpu?: GpuModel | undefined;
  /** The limit of a GPU's allocator. */
  capacityBytes?: number | undefined;
  /** `bytesOf` does not come from the engine. */
  isEstimate?: boolean;
}

export function targetOf(engine: Engine): PlanTarget {
  return {
    bytesOf: (graph) => nodeBytes(engine, graph),
    compiler: engine.compiler,
    gpu: engine.allReduce && gpuModelOf(engine.allReduce.device),
    capacityBytes: engine.deviceMemory()?.limit || undefined,
  };
}

/**
 * Resolves `memory.budget`. The default is 90 % of the GPU, of which the allocator may use 95 %, and none on a CPU.
 * Ranks that share a GPU have lower allocator limits. No budget exceeds that limit.
 */
export function budgetBytesOf(
  { budget }: { budget?: string | undefined },
  { capacityBytes }: PlanTarget,
): number | undefined {
  const bytes = parseQuantity(budget);
  if (capacityBytes === undefined) return bytes;
  return Math.min(capacityBytes, bytes ?? Math.floor((capacityBytes * 90) / 95));
}

/** Sizes the nodes of a step without compiling them. */
export function estimatedBytes({ compiler, bytesOf }: PlanTarget): PlanTarget['bytesOf'] {
  if (compiler === undefined) return bytesOf;
  const { settings, computeCapability } = compiler;
  const gpu = settings.device === 'gpu' ? { ...settings, computeCapability } : undefined;
  return () => oncePerNode((node) => estimateSegmentBytes(computationOf(node), gpu));
}

/** A plan simulates each node for several variants of the step. */
export function oncePerNode(bytesOf: (node: Node) => number): (node: Node) => number {
  const known = new Map<Node, number>();
  return (node) => known.get(node) ?? (known.set(node, bytesOf(node)).get(node) as number);
}

/**
 * For predictions that compile nothing, as on a machine without the job's engine.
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
  const capacityBytes = gpu && Math.floor(allocatorFraction * gpu.memoryBytes);
  return { ...eager, compiler, gpu, capacityBytes, bytesOf: estimatedBytes({ ...eager, compiler }) };
}

/** Peak bytes that `engine` allocates while running a node of `graph`. */
export function nodeBytes(engine: Engine, graph: Graph): (node: Node) => number {
  const valueOf = (id: number) => graph.values[id] as Value;
  return oncePerNode((node) => engine.runBytes(node, valueOf));
}

/** Bytes of a node's outputs, excluding engine-specific temporaries. */
export function outputBytes(graph: Graph): (node: Node) => number {
  return ({ outputs }) => outputs.reduce((sum, id) => sum + (graph.values[id] as Value).bytes, 0);
}
