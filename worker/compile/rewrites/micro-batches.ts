import { elementsOf } from '../../engine/tensor.ts';
import { comparesSamples, hasNonlinearAggregate } from '../../graph/batch-dependence.ts';
import { dependentsOf, type Graph, isView, type Value, type ValueId, type Variable } from '../../graph/graph.ts';
import { GraphEditor } from './graph-editor.ts';

/** Why micro-batches would change the result of a training graph, or undefined if no reason is known. */
export function microBatchObstacle(graph: Graph, batchSize: number): string | undefined {
  if (graph.variables.some(({ kind }) => kind === 'averaged')) return 'the model keeps batch statistics';
  if (graph.randomInputs.length > 0) return 'they would change the dropout masks';
  const runsAlongBatch = modelNodes(graph).some(
    ({ kernel, attrs }) => /^(Cum|Reverse)/.test(kernel) && [attrs['axis'] ?? attrs['dims'] ?? 0].flat().includes(0),
  );
  return runsAlongBatch || hasNonlinearAggregate(graph) || comparesSamples(graph, batchSize)
    ? 'samples depend on each other'
    : undefined;
}

/** Whether every activation's size is proportional to the batch size. If so, the model never reduces over the batch. */
export function scalesWithBatch(whole: Graph, micro: Graph, count: number): boolean {
  const sizes = (graph: Graph, factor: number) =>
    modelNodes(graph).flatMap(({ outputs }) =>
      outputs.map((id) => factor * elementsOf((graph.values[id] as Value).shape)),
    );
  return sizes(whole, 1).join() === sizes(micro, count).join();
}

function modelNodes(graph: Graph) {
  const activations = dependentsOf(graph.nodes, graph.feeds);
  return graph.nodes.filter(
    (node) =>
      node.role === 'forward' && !node.isLoss && !isView(graph, node) && activations.has(node.outputs[0] as ValueId),
  );
}

const lossAccumulatorName = 'the loss';

export function lossAccumulatorOf({ variables }: Graph): Variable {
  return variables.find(({ name, kind }) => kind === 'accumulated' && name === lossAccumulatorName)!;
}

/**
 * Adds accumulation to the graph of one micro-batch. After the graph has run `count` times, it has accumulated the mean
 * loss and the mean gradients of the whole batch.
 */
export function withMicroBatchAccumulation(graph: Graph, count: number): Graph {
  const editor = new GraphEditor(graph);
  const ofLoss = { layer: graph.layerCount, role: 'forward', isLoss: true } as const;
  // The loss and gradients are divided by `count` below. A `lossScale` input already averages over the whole batch, so
  // multiply that input by `count` to cancel the division.
  const scales = new Map(
    graph.feeds.flatMap(({ part, value }) => (part === 'lossScale' ? [[value, editor.input([])]] : [])),
  );
  const feeds = graph.feeds.map((feed) => ({ ...feed, value: scales.get(feed.value) ?? feed.value }));
  const previousLoss = editor.input([]);
  let loss = previousLoss;
  const firstOfLoss = graph.nodes.find(({ isLoss }) => isLoss);
  for (const node of graph.nodes) {
    if (node === firstOfLoss) {
      for (const [value, fed] of scales)
        editor.replace({ ...node, ...ofLoss, outputs: [value] }, editor.scale(ofLoss, fed, count));
    }
    editor.append(node);
    if (node.outputs[0] !== graph.loss) continue;
    const inputs = { a: previousLoss, b: editor.scale(ofLoss, graph.loss as ValueId, 1 / count) };
    loss = editor.emit(ofLoss, { kernel: 'Add', inputs, attrs: {} }, []);
  }
  const variables = graph.variables.map((variable): Variable => {
    const origin = { layer: variable.layer, role: 'weightGradient' } as const;
    return { ...variable, localGradient: editor.scale(origin, variable.localGradient, 1 / count) };
  });
  const accumulator = { name: lossAccumulatorName, kind: 'accumulated', shape: [], layer: graph.layerCount } as const;
  variables.push({ ...accumulator, index: variables.length, value: previousLoss, localGradient: loss });
  return editor.finish({ feeds, variables, loss });
}

/** Resizes a micro-batch graph's inputs to the whole batch, because the data loader supplies whole batches. */
export function withWholeFeeds(graph: Graph, count: number): Graph {
  if (count === 1) return graph;
  const values = [...graph.values];
  const feeds = graph.feeds.map((feed) => {
    if (feed.part === 'lossScale') return feed;
    const value = values[feed.value] as Value;
    const shape = value.shape.with(0, count * (value.shape[0] as number));
    return { ...feed, value: values.push({ ...value, id: values.length, shape, bytes: count * value.bytes }) - 1 };
  });
  return { ...graph, values, feeds };
}
