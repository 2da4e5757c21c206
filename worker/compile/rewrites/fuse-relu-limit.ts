import type { Graph, Node, ValueId } from '../../graph/graph.ts';
import { prune } from '../../graph/prune.ts';

/**
 * Fuses the gradient of a ReLU6 into the gradient of the preceding batch normalization. The fused node gets the
 * attribute `limit`, which only the XLA engine supports.
 *
 * The fusion saves memory. TensorFlow.js computes the gradient of min(6, y) as dy × (6 > y). Without the fusion, XLA
 * would store the mask (6 > y) as a tensor.
 */
export function fuseReluLimit(graph: Graph): Graph {
  const producers = new Map(graph.nodes.map((node) => [node.outputs[0], node]));
  const scalars = new Map(
    graph.constants
      .filter(({ data, weight }) => data.length === 1 && weight === undefined)
      .map(({ value, data }) => [value, data[0]]),
  );
  const producer = (node: Node | undefined, input: string, kernel: string) => {
    const found = producers.get(node?.inputs[input] as ValueId | undefined);
    return found?.kernel === kernel ? found : undefined;
  };
  const nodes = graph.nodes.map((node) => {
    if (node.kernel !== 'BatchNormTrainingGrad') return node;
    const product = producer(node, 'dy', 'Multiply');
    const comparison = producer(producer(product, 'b', 'Cast'), 'x', 'Greater');
    const limit = scalars.get(comparison?.inputs['a'] as ValueId);
    if (limit === undefined || comparison?.inputs['b'] !== node.inputs['y']) return node;
    return {
      ...node,
      inputs: { ...node.inputs, dy: product?.inputs['a'] as ValueId },
      attrs: { ...node.attrs, limit },
    };
  });
  return prune({ ...graph, nodes });
}
