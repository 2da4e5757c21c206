import { groupedMatMulOf } from '../engine/grouped-blocks.ts';
import type { KernelCall } from '../engine/kernel-call.ts';
import { bytesOf, elementsOf } from '../engine/tensor.ts';
import { type Graph, inputsOf, type Node, type ValueId } from './graph.ts';

/** Roughly how many multiply-accumulates (MACs) a CPU or GPU performs in the time that it takes to move one byte. */
const macsPerByte = 5;

/**
 * Estimates a node's run time with a roofline model: a kernel is limited by either arithmetic or memory traffic. The
 * unit is the time that it takes to move one byte of memory.
 */
export function nodeCost(graph: Graph, node: Node): number {
  const bytes = [...inputsOf(node), ...node.outputs].reduce((sum, id) => sum + bytesOf(graph.values[id]!), 0);
  return Math.max(macCount(graph, node) / macsPerByte, bytes);
}

/** Counts the multiply-accumulates of a convolution, matmul or attention, or of its gradient. 0 for other kernels. */
export function macCount(graph: { values: readonly { shape: readonly number[] }[] }, node: KernelCall): number {
  const shapeOf = (id: unknown) => graph.values[id as ValueId]?.shape ?? [];
  const { inputs, attrs, kernel } = node;
  const output = shapeOf(node.outputs[0]);
  if (kernel.endsWith('MatMul')) {
    const a = shapeOf(inputs['a']);
    return elementsOf(output) * (a.at(attrs['transposeA'] === true ? -2 : -1) ?? 1);
  }
  const grouped = groupedMatMulOf(node, shapeOf);
  if (grouped) return grouped.rows * grouped.inputFeatures * grouped.outputFeatures;
  if (kernel.startsWith('Attention')) {
    // The forward pass has 2 matmuls. The backward pass has 4, plus 1 to recompute the attention scores.
    const matmuls = kernel === 'Attention' ? 2 : 5;
    return (matmuls * elementsOf(shapeOf(inputs['q'])) * (shapeOf(inputs['k'])[1] ?? 1)) / (attrs['causal'] ? 2 : 1);
  }
  if (!/Conv2[dD]/.test(kernel)) return 0;
  // A convolution computes one dot product per output element. Each of its gradients takes the same number of MACs.
  const result = inputs['dy'] === undefined ? output : shapeOf(inputs['dy']);
  const filter = inputs['filter'] === undefined ? output : shapeOf(inputs['filter']);
  const channels = (attrs['dataFormat'] === 'NCHW' ? result[1] : result.at(-1)) ?? 1;
  return (elementsOf(result) * elementsOf(filter)) / channels;
}
