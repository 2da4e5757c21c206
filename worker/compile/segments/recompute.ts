import { elementsOf } from '../../engine/tensor.ts';
import { dependentsOf, type Graph, inputsOf, type Node, rootOf, type Value, type ValueId } from '../../graph/graph.ts';
import { isContraction, isFusible } from '../../graph/kernel-kinds.ts';

/**
 * Returns the nodes that each segment recomputes, instead of receiving their outputs from an earlier segment:
 *
 * - Reshapes.
 * - Nodes that do not depend on the batch, such as dropout masks, except contractions (matmuls and convolutions).
 * - If `recycling` is set, fusible functions of a single saved activation, such as a layer normalization. A
 *   split counts as such a function, because saving its parts would copy them.
 *
 * A function of two activations, such as a residual sum, is saved, because recomputing it would keep both operands in
 * memory. An activation between two contractions is saved too. XLA cannot fuse its recomputation into the second
 * contraction, so it would take an extra pass over the largest tensors of the model.
 */
export function recomputedNodes(graph: Graph, recycling: boolean): Set<Node> {
  const activations = dependentsOf(graph.nodes, graph.feeds);
  const sizeOf = (id: ValueId) => elementsOf((graph.values[id] as Value).shape);
  const compared = comparedValues(graph);
  const contractions = graph.nodes.filter(isContraction);
  const products = new Set(contractions.flatMap(({ outputs }) => outputs));
  const factors = new Set(contractions.flatMap(inputsOf).map((id) => rootOf(graph, id)));
  const recomputed = new Set<Node>();
  /** For each recomputed value, the saved activations that it is computed from. Broadcast operands do not count. */
  const sources = new Map<ValueId, ValueId[]>();
  for (const node of graph.nodes) {
    const output = node.outputs[0] as ValueId;
    const operands = inputsOf(node).filter((id) => activations.has(id));
    const saved = new Set(operands.flatMap((id) => sources.get(id) ?? [id]));
    const large = [...saved].filter((id) => 2 * sizeOf(id) > sizeOf(output));
    const isBetween = node.outputs.some((id) => factors.has(id)) && large.some((id) => products.has(id));
    const fuses = isFusible(node) || node.kernel === 'SplitV';
    const isCheap = recycling && node.role === 'forward' && fuses && large.length <= 1 && !isBetween;
    const isFree = node.kernel === 'Reshape' || node.kernel === 'BatchNormMovingAverages';
    const isCompared = node.outputs.some((id) => compared.has(id));
    if (isCompared || !(isFree || (operands.length === 0 ? !isContraction(node) : isCheap))) continue;
    recomputed.add(node);
    for (const id of node.outputs) sources.set(id, large);
  }
  return recomputed;
}

/**
 * The float values that the graph tests for equality, as in the gradient of a maximum. They must not be recomputed,
 * because XLA may round the recomputed copy differently, and the equality test would then fail.
 */
export function comparedValues(graph: Graph): Set<ValueId> {
  const operands = graph.nodes.filter(({ kernel }) => kernel === 'Equal').flatMap(inputsOf);
  return new Set(operands.map((id) => rootOf(graph, id)).filter((id) => graph.values[id]?.dtype === 'float32'));
}
