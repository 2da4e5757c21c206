import { elementsOf } from '../engine/tensor.ts';
import { batchFeeds, dependentsOf, type Graph, inputsOf, isView, type Node, type ValueId } from './graph.ts';

const forwardNodes = (graph: Graph) => graph.nodes.filter(({ role }) => role === 'forward');
const shapeOf = (graph: Graph, id: ValueId | undefined) => graph.values[id ?? -1]?.shape ?? [];

const reductions = new Set(['Sum', 'Mean', 'Max', 'Min']);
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

const dependentSamples = 'samples depend on each other';
export const noMeanLoss = 'the loss is no mean over samples';

/**
 * Explains why a sample's gradient depends on the other samples of its batch. Undefined if no reason is known.
 * @param lossObstacle the reason that was found in a custom loss, if any
 */
export function sampleDependence(
  graph: Graph,
  batchSize: number,
  lossObstacle: string | undefined,
): string | undefined {
  if (graph.variables.some(({ kind }) => kind === 'averaged'))
    return 'the model keeps batch statistics, as batch normalization does';
  if (comparesSamples(graph, batchSize)) return dependentSamples;
  return lossObstacle ?? (hasNonlinearAggregate(graph) ? noMeanLoss : undefined);
}

/** Finds the reasons against padding a batch with masked samples that {@link sampleDependence} does not find. */
export function paddingObstacle(graph: Graph, batchSize: number): string | undefined {
  return mixesSamples(graph, batchSize) ? dependentSamples : undefined;
}

/** A traced graph, and the batch size that it was traced with. */
interface SizedGraph {
  graph: Graph;
  samples: number;
}

/**
 * Whether every activation's size is proportional to the batch size, and no axis that is scanned or reversed grows with
 * it. If so, the model never reduces, scans or reverses the batch.
 */
export function scalesWithBatch(a: SizedGraph, b: SizedGraph): boolean {
  const sizes = (graph: Graph, factor: number) =>
    activationNodes(graph).flatMap(({ outputs }) => outputs.map((id) => factor * elementsOf(shapeOf(graph, id))));
  const areProportional = sizes(a.graph, b.samples).join() === sizes(b.graph, a.samples).join();
  return areProportional && scannedLengths(a.graph).join() === scannedLengths(b.graph).join();
}

/** The length of each axis along which the model scans or reverses an activation. */
function scannedLengths(graph: Graph): number[] {
  const scans = activationNodes(graph).filter(({ kernel }) => /^(Cum|Reverse)/.test(kernel));
  return scans.flatMap(({ attrs, outputs }) => {
    const axes = [attrs['axis'] ?? attrs['dims'] ?? 0].flat() as number[];
    return axes.map((axis) => shapeOf(graph, outputs[0]).at(axis)!);
  });
}

/** The nodes of the model's forward pass that depend on the batch, without views and without the loss. */
function activationNodes(graph: Graph): Node[] {
  const activations = dependentsOf(graph.nodes, batchFeeds(graph));
  return forwardNodes(graph).filter(
    (node) => !node.isLoss && !isView(graph, node) && activations.has(node.outputs[0] as ValueId),
  );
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
