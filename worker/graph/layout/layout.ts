import type { ImageFormat } from '../../engine/formats.ts';
import { convolutionInput, type Format, filterFormats } from '../../engine/formats.ts';
import { type Graph, rootOf, type ValueId, type Variable } from '../graph.ts';
import { layoutKindOf } from './layout-kind.ts';
import { Sheet } from './sheet.ts';

/**
 * Rewrites `graph` for an engine whose convolutions want images in the format `images`, and filters in a format of their own.
 *
 * Convolutions get the attributes `dataFormat` and `filterFormat`, poolings `dataFormat` if it is NCHW. Shapes in attributes stay logical,
 * but those of values are as stored. Elementwise ops and some others accept these formats. For all other nodes, a Transpose brings the
 * tensor back into the plain format, once for each value. Loss and outputs are plain.
 *
 * Variables and constants that are used as filters are stored in the format of filters. `storedAs` overrides that for variables, so that a
 * graph for inference stores them as training does.
 */
export function layOut(graph: Graph, images: ImageFormat, storedAs?: (variable: Variable) => Format): Graph {
  const filters = filtersOf(graph);
  const formatFor = (value: ValueId): Format => (filters.has(value) ? filterFormats[images] : 'plain');
  const sheet = new Sheet(graph, images);
  for (const variable of graph.variables)
    sheet.store(variable.value, storedAs?.(variable) ?? formatFor(variable.value));
  for (const { value } of graph.constants) sheet.store(value, formatFor(value));
  for (const node of graph.nodes) sheet.add(node);
  const end = { layer: Math.max(1, graph.layerCount), role: 'forward' } as const;
  const plain = (id: ValueId) => sheet.take(id, 'plain', end);
  return {
    ...graph,
    variables: graph.variables.map((variable) => {
      const { constraint, ...laid } = sheet.variable(variable);
      const { stored = 'plain' } = laid;
      return constraint === undefined ? laid : { ...laid, constraint: layOut(constraint, images, () => stored) };
    }),
    constants: graph.constants.map((constant) => sheet.constant(constant)),
    ...(graph.loss !== undefined && { loss: plain(graph.loss) }),
    outputs: graph.outputs.map(plain),
    values: sheet.values,
    nodes: sheet.nodes.map((node, id) => ({ ...node, id })),
  };
}

/** Values that more nodes read as a filter than in the plain format. */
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
