import { elementsOf } from '../engine/tensor.ts';
import { batchFeeds, dependentsOf, type Graph, inputsOf, type Node, type ValueId } from './graph.ts';

const forwardNodes = (graph: Graph) => graph.nodes.filter(({ role }) => role === 'forward');
const shapeOf = (graph: Graph, id: ValueId | undefined) => graph.values[id ?? -1]?.shape ?? [];

const reductions = new Set(['Sum', 'Mean', 'Max', 'Min', 'SoftmaxCrossEntropy']);
const linearKernels = new Set('Add AddN Cast Concat Mean Neg Pack Reshape Sub Sum'.split(' '));

/** Whether the graph reduces the batch to a scalar and then uses it nonlinearly, as RMSE or the Dice loss does. */
export function hasNonlinearAggregate(graph: Graph): boolean {
  const nodes = forwardNodes(graph);
  const fromBatch = dependentsOf(nodes, [...batchFeeds(graph), ...graph.randomInputs]);
  const scalars = nodes
    .flatMap(({ kernel, outputs }) => (reductions.has(kernel) ? outputs : []))
    .filter((value) => fromBatch.has(value) && shapeOf(graph, value).length === 0);
  const aggregates = dependentsOf(
    nodes,
    scalars.map((value) => ({ value })),
  );
  const isLinear = (node: Node) => {
    if (node.kernel === 'Multiply') return !inputsOf(node).every((id) => fromBatch.has(id));
    if (node.kernel === 'RealDiv') return !fromBatch.has(node.inputs['b'] as ValueId);
    return linearKernels.has(node.kernel);
  };
  return nodes.some((node) => inputsOf(node).some((id) => aggregates.has(id)) && !isLinear(node));
}

/** Whether a matmul or a broadcast combines all pairs of samples. */
export function comparesSamples(graph: Graph, batchSize: number): boolean {
  const nodes = forwardNodes(graph);
  const fromBatch = dependentsOf(nodes, batchFeeds(graph));
  return nodes.some(({ kernel, inputs, outputs }) => {
    const operands = [inputs['a'], inputs['b']] as ValueId[];
    if (!operands.every((id) => fromBatch.has(id))) return false;
    const shape = shapeOf(graph, outputs[0]);
    // If a batched matmul keeps the samples separate, as in attention, its output has at least one matrix per sample.
    // So an output with fewer matrices than samples must combine different samples.
    if (kernel.endsWith('MatMul')) return shape.length === 2 || elementsOf(shape.slice(0, -2)) < batchSize;
    const isBroadcast = (axis: number) =>
      operands.some((id) => (shapeOf(graph, id).at(axis - shape.length) ?? 1) === 1);
    const hasScalar = operands.some((id) => elementsOf(shapeOf(graph, id)) === 1);
    return batchSize > 1 && !hasScalar && [0, 1].every((axis) => shape[axis] === batchSize && isBroadcast(axis));
  });
}

/** Explains why padding a batch with masked samples would change the result. Undefined if no reason is known. */
export function paddingObstacle(graph: Graph, batchSize: number): string | undefined {
  if (graph.variables.some(({ kind }) => kind === 'averaged'))
    return 'the model keeps batch statistics, as batch normalization does';
  if (hasNonlinearAggregate(graph)) return 'the loss is no mean over samples';
  return comparesSamples(graph, batchSize) || mixesSamples(graph, batchSize)
    ? 'samples depend on each other'
    : undefined;
}

/** Whether the model reduces, scans or reverses an activation along the batch axis. */
function mixesSamples(graph: Graph, batchSize: number): boolean {
  const nodes = forwardNodes(graph).filter(({ isLoss }) => !isLoss);
  const fromBatch = dependentsOf(nodes, batchFeeds(graph));
  return nodes.some(({ kernel, inputs, attrs }) => {
    if (!reductions.has(kernel) && !/^(Cum|Reverse)/.test(kernel)) return false;
    const x = inputs['x'] as ValueId;
    const axes = [attrs['axis'] ?? attrs['reductionIndices'] ?? attrs['dims'] ?? 0].flat();
    return fromBatch.has(x) && shapeOf(graph, x)[0] === batchSize && axes.includes(0);
  });
}
