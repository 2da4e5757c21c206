import type { Graph, Node, Value, ValueId } from './graph.ts';

/** Sets `numEmbeddings` on the feeds that index an embedding or another `tf.gather`, directly or after a reshape. */
export function withEmbeddingSizes(graph: Graph): Graph {
  const sizes = new Map<ValueId, number>();
  const limit = (value: ValueId, size: number) => sizes.set(value, Math.min(size, sizes.get(value) ?? size));
  for (const node of graph.nodes.toReversed()) {
    const { kernel, inputs, attrs, outputs } = node;
    const [x, size] = [inputs['x'] as ValueId, sizes.get(outputs[0] as ValueId)];
    if (kernel === 'GatherV2')
      limit(inputs['indices'] as ValueId, (graph.values[x] as Value).shape.at(attrs['axis'] as number) as number);
    else if (size !== undefined && preservesIndices(node)) limit(x, size);
  }
  const feeds = graph.feeds.map((feed) => {
    const numEmbeddings = sizes.get(feed.value);
    return numEmbeddings === undefined ? feed : { ...feed, numEmbeddings };
  });
  return { ...graph, feeds };
}

function preservesIndices({ kernel, attrs }: Node): boolean {
  return kernel === 'Cast' ? attrs['dtype'] !== 'bool' : ['Identity', 'Reshape', 'Transpose'].includes(kernel);
}
