import type { EngineSettings } from '../engine/engine.ts';
import { gpuModelOf } from '../engine/gpu-models.ts';
import { elementsOf } from '../engine/tensor.ts';
import { macCount } from '../graph/cost-model.ts';
import { type Graph, type Node, packingFeedOf, type ValueId } from '../graph/graph.ts';

/** The work of all ranks in one step. The samples that pad an uneven batch do not count. */
export interface StepWork {
  /** The tokens of the global batch, including padding tokens. Unset if the model takes no token ids. */
  tokens?: number;
  /** FLOPs of the matmuls, convolutions and attention in the forward and backward passes, without recomputation. */
  modelFlops: number;
  /** One GPU's peak FLOP/s at the job's precision. Unset on CPUs and unknown GPUs. */
  peakFlopsPerSecond?: number;
}

/**
 * Counts the tokens and FLOPs of a step.
 * @param graph the traced pass, before activation recomputation is added
 * @param gpu the name of the device, for example 'NVIDIA H200'
 * @param passes how often all ranks together run `graph` in a step, on average
 */
export function stepWork(
  graph: Graph,
  gpu: string | undefined,
  precision: EngineSettings['precision'],
  passes = 1,
): StepWork {
  const sequences = graph.feeds.flatMap((feed) => {
    const { shape } = graph.values[feed.value]!;
    return feed.part === 'x' && feed.numEmbeddings !== undefined && shape[1]! > 1 ? [elementsOf(shape)] : [];
  });
  const packed = packingFeedOf(graph, 'sources');
  // Take the largest input and not the sum, since token ids, position ids and segment ids describe the same tokens.
  const tokens = packed === undefined ? Math.max(...sequences) : elementsOf(graph.values[packed]!.shape);
  const model = gpu === undefined ? undefined : gpuModelOf(gpu);
  return {
    ...(sequences.length > 0 && { tokens: Math.round(passes * tokens) }),
    modelFlops: passes * graph.nodes.reduce((sum, node) => sum + 2 * modelMacs(graph, node), 0),
    ...(model && { peakFlopsPerSecond: model.flopsPerSecond[precision] }),
  };
}

/**
 * Counts a node's multiply-accumulates for MFU. Attention is counted as in PaLM (arXiv:2204.02311, appendix B). A
 * causal mask does not reduce the count, and the scores that the backward pass recomputes are left out. With a sliding
 * window, each query attends to at most the window's keys.
 */
function modelMacs(graph: Graph, node: Node): number {
  const macs = macCount(graph, { ...node, attrs: { ...node.attrs, causal: false } });
  if (!node.kernel.startsWith('Attention')) return macs;
  const keys = graph.values[node.inputs['k'] as ValueId]!.shape[1]!;
  const window = (node.attrs['window'] as number | undefined) ?? keys;
  const macsInWindow = (macs * Math.min(window, keys)) / keys;
  return node.kernel === 'AttentionGrad' ? (4 * macsInWindow) / 5 : macsInWindow;
}
