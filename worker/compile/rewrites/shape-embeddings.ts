import { type Graph, inputsOf } from '../../graph/graph.ts';

/**
 * Makes an embedding's gather return its final shape, instead of flat rows that are reshaped later. The gather's result
 * is the input of the model's first repeated layer. With equal input shapes, that layer can share compiled executables
 * with the later layers.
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
