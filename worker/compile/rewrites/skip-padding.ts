import { elementsOf } from '../../engine/tensor.ts';
import { dependentsOf, type Graph, type Node, packingFeedOf, type ValueId } from '../../graph/graph.ts';

/**
 * Tells the matmuls over the tokens of a packed pass how many tokens its rows use, so that they can leave out the
 * padding at its end. No row reads a result for that padding, and all its gradients are 0.
 */
export function skipPadding(graph: Graph): Graph {
  const usedRows = packingFeedOf(graph, 'usedTokens');
  const sources = packingFeedOf(graph, 'sources');
  if (usedRows === undefined || sources === undefined) return graph;
  const shapeOf = (id: ValueId) => graph.values[id]!.shape;
  const tokens = elementsOf(shapeOf(sources));
  // The head has a row for each row of the micro-batch. If these were as many, its matmuls would look like the others.
  if (elementsOf(shapeOf(packingFeedOf(graph, 'firstTokens')!)) === tokens) return graph;

  const activations = dependentsOf(graph.nodes, [{ value: sources }]);
  const hasTokenRows = (id: ValueId) => activations.has(id) && elementsOf(shapeOf(id).slice(0, -1)) === tokens;
  const isOneMatrix = (id: ValueId) => elementsOf(shapeOf(id).slice(0, -2)) === 1;
  const isOverTokens = ({ kernel, inputs, attrs, role }: Node) => {
    if (kernel !== 'BatchMatMul' && kernel !== '_FusedMatMul') return false;
    const { a, b } = inputs as Record<'a' | 'b', ValueId>;
    if (!hasTokenRows(a) || !isOneMatrix(b)) return false;
    if (!attrs['transposeA']) return !activations.has(b);
    const sumsOverTokens = isOneMatrix(a) && hasTokenRows(b) && !attrs['transposeB'];
    return sumsOverTokens && role !== 'forward';
  };
  const skipping = (node: Node): Node => ({ ...node, inputs: { ...node.inputs, usedRows } });
  return { ...graph, nodes: graph.nodes.map((node) => (isOverTokens(node) ? skipping(node) : node)) };
}
