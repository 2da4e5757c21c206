import { type Graph, inputsOf } from '../../graph/graph.ts';

/**
 * Makes an embedding lookup return its final shape, instead of flat rows that are reshaped later. The result of the
 * lookup is the input of the first of the model's repeated layers. After this rewrite, all of those layers have the
 * same input shape, so they can share compiled executables.
 */
export function shapeEmbeddings(graph: Graph): Graph {
  if (graph.repeats === undefined) return graph;
  const values = [...graph.values];
  for (const { kernel, outputs, layer } of graph.nodes) {
    if (kernel !== 'GatherV2' || layer > graph.repeats.firstLayer) continue;
    const rows = values[outputs[0]!]!;
    const readers = graph.nodes.filter((node) => inputsOf(node).includes(rows.id));
    if (readers.length === 0 || readers.some((reader) => reader.kernel !== 'Reshape')) continue;
    values[rows.id] = { ...rows, shape: values[readers[0]!.outputs[0]!]!.shape };
  }
  return { ...graph, values };
}
