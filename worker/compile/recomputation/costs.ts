import { type Computation, type ElementType, elementBytes, tensorBytes } from '../../engine/computation.ts';
import type { EngineSettings } from '../../engine/engine.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { macCount, nodeCost } from '../../graph/cost-model.ts';
import { type Graph, inputsOf, isView, type Node, rootOf, type Value, type ValueId } from '../../graph/graph.ts';
import { isContraction, isFusible } from '../../graph/kernel-kinds.ts';

/** A roofline model. Times are in bytes of memory traffic that take as long, so only their ratios are meaningful. */
export interface Costs {
  bytesOf: (id: ValueId) => number;
  timeOf: (node: Node) => number;
}

/** Multiply-accumulates per byte of memory traffic, roughly those of a data center GPU. */
const gpuMacsPerByte = { float32: 7, tf32: 45, bfloat16: 90 };
/** Fused attention reaches about half the throughput of a matmul. */
const attentionSlowdown = 2;

export function eagerCosts(graph: Graph): Costs {
  return {
    bytesOf: (id) => (graph.values[id] as Value).bytes,
    timeOf: (node) => (isView(graph, node) ? 0 : nodeCost(graph, node)),
  };
}

/** A fusible kernel is nearly free, unless its output must be stored. */
export function compiledCosts(
  graph: Graph,
  types: readonly ElementType[],
  precision: EngineSettings['precision'],
): Costs {
  const bytesOf = (id: ValueId) =>
    elementsOf((graph.values[id] as Value).shape) * elementBytes[types[id] as ElementType];
  const total = (ids: readonly ValueId[]) => ids.reduce((sum, id) => sum + bytesOf(id), 0);
  const factors = new Set(
    graph.nodes
      .filter(isContraction)
      .flatMap(inputsOf)
      .map((id) => rootOf(graph, id)),
  );
  const timeOf = (node: Node) => {
    if (isView(graph, node) || node.kernel === 'SplitV') return 0;
    const traffic = total([...inputsOf(node), ...node.outputs]);
    if (isContraction(node)) {
      const slowdown = node.kernel.startsWith('Attention') ? attentionSlowdown : 1;
      return Math.max(traffic, (slowdown * macCount(graph, node)) / gpuMacsPerByte[precision]);
    }
    if (!isFusible(node) || node.role === 'weightGradient') return traffic;
    return total(node.outputs) * (factors.has(node.outputs[0] as ValueId) ? 2 : 1 / 32);
  };
  return { bytesOf, timeOf };
}

export function totalTime(nodes: Iterable<Node>, { timeOf }: Costs): number {
  return [...nodes].reduce((sum, node) => sum + timeOf(node), 0);
}

export interface Timing {
  time: number;
  /** The time of recomputation as a fraction of the forward pass. */
  recomputedFraction: number;
}

/** Launching a segment and the fusion lost at its borders take about 50 µs of a GPU, and a kernel about 2 µs. */
const launchTime = { segment: 2e8, kernel: 8e6 };

/** @param segments 0 for an eager engine */
export function stepTiming({ nodes }: Graph, costs: Costs, recomputedTime: number, segments: number): Timing {
  const forward = nodes.filter(({ role }) => role === 'forward');
  const kernels = segments === 0 ? 0 : nodes.filter((node) => !isFusible(node)).length;
  return {
    time: totalTime(nodes, costs) + recomputedTime + segments * launchTime.segment + kernels * launchTime.kernel,
    recomputedFraction: recomputedTime / totalTime(forward, costs),
  };
}

/** The roofline time of a segment's kernels, their multiply-accumulates, and the number of those that are not fused. */
export interface SegmentWork {
  time: number;
  macs: number;
  kernels: number;
}

export function segmentWork(graph: Graph, nodes: readonly Node[], costs: Costs): SegmentWork {
  return {
    time: totalTime(nodes, costs),
    macs: nodes.reduce((sum, node) => sum + macCount(graph, node), 0),
    kernels: nodes.filter((node) => !isFusible(node)).length,
  };
}

/** The work of a segment that only copies or updates tensors, which moves `traffic` bytes for each that it writes. */
export function elementwiseWork({ calls, values, results, updates }: Computation, traffic: number): SegmentWork {
  const rows = new Map(calls.flatMap(({ inputs, outputs }) => ('row' in inputs ? [[outputs[0], inputs['row']]] : [])));
  const written = [...results, ...updates.map(({ value }) => Number(rows.get(value) ?? value))];
  return { time: traffic * written.reduce((sum, id) => sum + tensorBytes(values[id]!), 0), macs: 0, kernels: 0 };
}

/**
 * A choice between plans assumes these speeds, so that all ranks and attempts choose alike. The memory is that of an
 * H100. It stands in for that of CPUs too, whose plans are thus compared by their arithmetic and their communication.
 */
export const assumedSpeeds = { bytesPerSecond: 3e12, cpuMacsPerSecond: 1.5e10 };

export function assumedSeconds({ time, macs, kernels }: SegmentWork, device: EngineSettings['device']): number {
  const { bytesPerSecond, cpuMacsPerSecond } = assumedSpeeds;
  if (device === 'cpu') return time / bytesPerSecond + macs / cpuMacsPerSecond;
  return (time + launchTime.segment + kernels * launchTime.kernel) / bytesPerSecond;
}
