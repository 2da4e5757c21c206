import { elementsOf } from '../../engine/tensor.ts';
import type { Graph, Node, Value, ValueId } from '../../graph/graph.ts';

/**
 * Splits batch normalization into its reduction and its elementwise parts, so that the backward pass can recompute the
 * output from the saved statistics.
 */
export function splitBatchNorm(graph: Graph): Graph {
  const nodes = graph.nodes.flatMap((node) => (node.kernel === 'BatchNormTraining' ? split(graph, node) : [node]));
  return { ...graph, nodes: nodes.map((node, id) => ({ ...node, id })) };
}

function split(graph: Graph, node: Node): Node[] {
  const { movingMean, movingVariance, ...operands } = node.inputs as Record<
    'x' | 'movingMean' | 'movingVariance',
    ValueId
  >;
  const [y, mean, variance, ...averages] = node.outputs as [ValueId, ValueId, ValueId, ...ValueId[]];
  const count = elementsOf((graph.values[y] as Value).shape.slice(0, -1));
  return [
    { ...node, kernel: 'BatchNormStatistics', inputs: { x: operands.x }, outputs: [mean, variance] },
    {
      ...node,
      kernel: 'BatchNormMovingAverages',
      inputs: { movingMean, movingVariance, mean, variance },
      attrs: { ...node.attrs, count },
      outputs: averages,
    },
    { ...node, kernel: 'BatchNormApply', inputs: { ...operands, mean, variance }, outputs: [y] },
  ];
}
