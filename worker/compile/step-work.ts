import type { EngineSettings } from '../engine/engine.ts';
import { elementsOf } from '../engine/tensor.ts';
import { macCount } from '../graph/cost-model.ts';
import type { Graph, Node } from '../graph/graph.ts';

/** What one rank gets done in a step. */
export interface StepWork {
  /** Token ids in the local batch, including padding. Unset if the model has no such input. */
  tokens?: number;
  /** FLOPs of the matmuls, convolutions and attention in the forward and backward passes, without recomputation. */
  modelFlops: number;
  /** The GPU's peak at the job's precision. Unset on CPUs and unknown GPUs. */
  peakFlopsPerSecond?: number;
}

/**
 * Peak TFLOPS without sparsity, from NVIDIA's data sheets. The first match counts. A MIG instance has only part of its
 * GPU, and matches nothing.
 */
const peaks: readonly (readonly [name: RegExp, float32: number, tf32: number, bfloat16: number])[] = [
  [/\bGB200\b/, 80, 1250, 2500],
  [/\bB200\b/, 75, 1100, 2250],
  [/\bH[12]00 NVL\b/, 60, 418, 835],
  [/\bH100 PCIe\b/, 51, 378, 756],
  [/\b(?:H100|G?H200)\b/, 67, 495, 989],
  [/\bA100\b/, 19.5, 156, 312],
  [/\bL40S\b/, 91.6, 183, 362],
  [/\bL4\b/, 30.3, 60, 121],
];

/**
 * @param graph the traced step, before recomputation and micro-batches
 * @param gpu the name of the device, for example 'NVIDIA H200'
 */
export function stepWork(graph: Graph, gpu: string | undefined, precision: EngineSettings['precision']): StepWork {
  const sequences = graph.feeds.flatMap((feed) => {
    const { shape } = graph.values[feed.value]!;
    return feed.part === 'x' && feed.numEmbeddings !== undefined && shape[1]! > 1 ? [elementsOf(shape)] : [];
  });
  const [, float32, tf32, bfloat16] = (gpu && !gpu.includes('MIG') && peaks.find(([name]) => name.test(gpu))) || [];
  const teraflops = { float32, tf32, bfloat16 }[precision];
  return {
    // Position and segment ids describe the same tokens again.
    ...(sequences.length > 0 && { tokens: Math.max(...sequences) }),
    modelFlops: graph.nodes.reduce((sum, node) => sum + 2 * modelMacs(graph, node), 0),
    ...(teraflops !== undefined && { peakFlopsPerSecond: 1e12 * teraflops }),
  };
}

/**
 * Attention counts as in PaLM (arXiv:2204.02311, appendix B), so that the result is comparable: a causal mask saves
 * nothing, and the scores that the gradient recomputes are free.
 */
function modelMacs(graph: Graph, node: Node): number {
  const macs = macCount(graph, { ...node, attrs: { ...node.attrs, causal: false } });
  return node.kernel === 'AttentionGrad' ? (4 * macs) / 5 : macs;
}
