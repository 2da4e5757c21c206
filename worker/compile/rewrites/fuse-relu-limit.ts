import type { Graph, Node, ValueId } from '../../graph/graph.ts';
import { prune } from '../../graph/prune.ts';

/**
 * TensorFlow.js computes ReLU6 as min(6, y) with y = relu(x), and differentiates the minimum as dy × (6 > y). After a
 * batch normalization, this moves that mask into the `limit` attribute of BatchNormTrainingGrad, which only the XLA
 * engine has. XLA would otherwise store the mask.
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
