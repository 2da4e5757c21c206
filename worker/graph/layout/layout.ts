import type { ImageFormat } from '../../engine/formats.ts';
import { convolutionInput, type Format, filterFormats } from '../../engine/formats.ts';
import { type Graph, rootOf, type ValueId, type Variable } from '../graph.ts';
import { layoutKindOf } from './layout-kind.ts';
import { LayoutRewriter } from './rewriter.ts';

/**
 * Rewrites `graph` for an engine whose convolutions take images in the format `images` and filters in the matching
 * filter format.
 *
 * Convolutions get the attributes `dataFormat` and `filterFormat`, and pooling ops get `dataFormat` if it is NCHW.
 * Shapes in attributes stay logical, while value shapes are in storage order. Elementwise ops and reductions accept
 * these formats. Inputs of all other nodes are transposed back to the plain format, once per value. The loss and
 * outputs are plain.
 *
 * Variables and constants used as filters are stored in the filter format. `storedAs` overrides this for variables, so
 * that an inference graph can share them with the training graph.
 */
export function layOut(graph: Graph, images: ImageFormat, storedAs?: (variable: Variable) => Format): Graph {
  const filters = filtersOf(graph);
  const formatFor = (value: ValueId): Format => (filters.has(value) ? filterFormats[images] : 'plain');
  const rewriter = new LayoutRewriter(graph, images);
  for (const variable of graph.variables)
    rewriter.store(variable.value, storedAs?.(variable) ?? formatFor(variable.value));
  for (const { value } of graph.constants) rewriter.store(value, formatFor(value));
  for (const node of graph.nodes) rewriter.add(node);
  const end = { layer: Math.max(1, graph.layerCount), role: 'forward' } as const;
  const plain = (id: ValueId) => rewriter.take(id, 'plain', end);
  return {
    ...graph,
    variables: graph.variables.map((variable) => {
      const { constraint, ...laid } = rewriter.variable(variable);
      const { stored = 'plain' } = laid;
      return constraint === undefined ? laid : { ...laid, constraint: layOut(constraint, images, () => stored) };
    }),
    constants: graph.constants.map((constant) => rewriter.constant(constant)),
    ...(graph.loss !== undefined && { loss: plain(graph.loss) }),
    outputs: graph.outputs.map(plain),
    values: rewriter.values,
    nodes: rewriter.nodes.map((node, id) => ({ ...node, id })),
  };
}

/** Values that are read more often as a filter than in the plain format. */
function filtersOf(graph: Graph): Set<ValueId> {
  const balance = new Map<ValueId, number>();
  for (const node of graph.nodes) {
    const layoutKind = layoutKindOf(graph, node);
    for (const [name, ids] of Object.entries(node.inputs)) {
      for (const id of [ids].flat()) {
        const isFilter = layoutKind === 'convolution' && convolutionInput(name) === 'filter';
        const isPlain = layoutKind === 'plain' || (layoutKind === 'convolution' && !isFilter);
        const root = rootOf(graph, id);
        balance.set(root, (balance.get(root) ?? 0) + Number(isFilter && id === root) - Number(isPlain || id !== root));
      }
    }
  }
  return new Set([...balance].flatMap(([id, count]) => (count > 0 ? [id] : [])));
}
