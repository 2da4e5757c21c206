import { type Graph, inputsOf, type Node, type ValueId } from '../../graph/graph.ts';
import { prune } from '../../graph/prune.ts';

/**
 * Makes the model's grouped matmuls run as Triton kernels. If the sum of two is all that is read of them, as with a
 * projection and its LoRA update, one kernel computes that sum. The narrower one becomes its inputs `addedX` and
 * `addedWeights`. The wide result is then written once, instead of being written three times and read twice.
 */
export function withExpertKernels(graph: Graph): Graph {
  // The loss computes in float32, which the kernels lack.
  const isGrouped = ({ kernel, isLoss }: Node) => kernel.startsWith('GroupedLinear') && !isLoss;
  if (!graph.nodes.some(isGrouped)) return graph;
  const marked = graph.nodes.map((node) =>
    isGrouped(node) ? { ...node, attrs: { ...node.attrs, usesTriton: true } } : node,
  );
  const reads = Map.groupBy(marked.flatMap(inputsOf), (id) => id);
  const products = new Map(
    marked.filter((node) => isGrouped(node) && node.kernel === 'GroupedLinear').map((node) => [node.outputs[0], node]),
  );
  const featuresOf = ({ inputs }: Node) => graph.values[inputs['x'] as ValueId]!.shape.at(-1)!;
  const formOf = ({ inputs, attrs, outputs, role }: Node) =>
    JSON.stringify([inputs['groups'], attrs['transposed'], graph.values[outputs[0]!]!.shape, role]);

  const nodes = marked.map((node): Node => {
    if (node.kernel !== 'Add' && node.kernel !== 'AddN') return node;
    const terms = inputsOf(node).map((id) => (reads.get(id)!.length === 1 ? products.get(id) : undefined));
    if (terms.length !== 2 || terms.includes(undefined)) return node;
    const [wide, narrow] = (terms as Node[]).toSorted((a, b) => featuresOf(b) - featuresOf(a)) as [Node, Node];
    if (formOf(wide) !== formOf(narrow)) return node;
    const inputs = { ...wide.inputs, addedX: narrow.inputs['x']!, addedWeights: narrow.inputs['weights']! };
    return { ...node, kernel: wide.kernel, inputs, attrs: wide.attrs };
  });
  return prune({ ...graph, nodes });
}
