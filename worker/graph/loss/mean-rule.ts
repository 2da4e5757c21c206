/**
 * Decides whether a custom loss is a mean over samples, by analyzing its graph. The loss is traced at batch sizes n and
 * 2n. If an axis or a constant doubles between the two traces, it stands for the number of samples.
 */
import { elementsOf } from '../../engine/tensor.ts';
import { dependentsOf, type Graph, inputsOf, type Node, type ValueId } from '../graph.ts';

export interface LossTrace extends Pick<Graph, 'values' | 'nodes' | 'constants'> {
  /** The arguments of the loss. */
  feeds: readonly { value: ValueId }[];
  randomInputs: readonly { value: ValueId }[];
  /** Each term of the loss is a sum divided by a count. */
  totals: readonly { sum: ValueId; count: ValueId }[];
}

/** How a value grows with the batch size, as an exponent: 1 for a sum, 0 for a mean, and NaN for neither. */
type Degree = number;

const linearKernels = new Set('Add AddN Cast Concat Identity Mean Neg Pack Reshape Sub Sum Transpose'.split(' '));

/** Whether each value in `totals` can be computed separately on parts of a batch and then added up. */
export function isMeanOverSamples(single: LossTrace, double: LossTrace): boolean {
  const kernelsOf = ({ nodes }: LossTrace) => nodes.map(({ kernel }) => kernel).join();
  if (kernelsOf(single) !== kernelsOf(double)) return false;
  // Random numbers that are drawn for each sample behave like one more argument of the loss.
  const data = [...single.feeds, ...single.randomInputs];
  const fromData = dependentsOf(single.nodes, data);
  const degrees = new Map<ValueId, Degree>(data.map(({ value }) => [value, 0]));

  const describe = (id: ValueId, twin: ValueId): Operand => {
    const { shape } = single.values[id]!;
    const doubled = double.values[twin]!.shape;
    const growth = elementsOf(doubled) / elementsOf(shape);
    const batchAxis = shape.findIndex((length, axis) => length !== doubled[axis]);
    const degree = degrees.get(id) ?? degreeOfConstant(dataOf(single, id), dataOf(double, twin));
    const isAggregate = fromData.has(id) && batchAxis < 0;
    return { rank: shape.length, batchAxis, isAggregate, degree: growth === 1 || growth === 2 ? degree : NaN };
  };
  for (const [at, node] of single.nodes.entries()) {
    const twin = double.nodes[at]!;
    const inputs = inputsOf(node).map((id, index) => describe(id, inputsOf(twin)[index]!));
    const { batchAxis } = describe(node.outputs[0]!, twin.outputs[0]!);
    const degree =
      node.kernel === 'Fill'
        ? degreeOfConstant([node.attrs['value'] as number], [twin.attrs['value'] as number])
        : degreeOfResult(node, inputs, batchAxis >= 0);
    for (const id of node.outputs) degrees.set(id, degree);
  }
  return single.totals.every(({ sum, count }, at) => {
    const twin = double.totals[at]!;
    return describe(sum, twin.sum).degree === 1 && describe(count, twin.count).degree === 1;
  });
}

/** Explains why the random numbers of a loss keep its batch from being split. Undefined if they do not. */
export function randomnessObstacle(single: LossTrace, double: LossTrace): string | undefined {
  const sizesOf = ({ values, randomInputs }: LossTrace) =>
    randomInputs.map(({ value }) => elementsOf(values[value]!.shape));
  const doubledSizes = sizesOf(double);
  if (sizesOf(single).some((size, at) => size === doubledSizes[at]))
    return 'the loss draws random numbers for the whole batch instead of for each sample';
  // The counts of a global batch are summed before its step, when the step's random numbers are not known yet.
  const fromRandom = dependentsOf(single.nodes, single.randomInputs);
  const hasRandomCount = single.totals.some(({ count }) => fromRandom.has(count));
  return hasRandomCount ? 'the count of the loss depends on random numbers' : undefined;
}

interface Operand {
  rank: number;
  /** The index of the batch axis, or −1 if the operand has none. */
  batchAxis: number;
  /** Whether the operand depends on the samples but has no batch axis, like a sum over the batch. */
  isAggregate: boolean;
  degree: Degree;
}

function degreeOfResult({ kernel, attrs }: Node, inputs: readonly Operand[], hasBatchAxis: boolean): Degree {
  const [a, b] = inputs;
  // A node without inputs is a constant, of degree 0. But if it has a batch axis, like `tf.range(0, batchSize)`, it
  // depends on the order of the samples, so it has no valid degree.
  if (a === undefined) return hasBatchAxis ? NaN : 0;
  const aggregates = inputs.filter(({ isAggregate }) => isAggregate).length;
  if (aggregates > 0 && hasBatchAxis) return NaN;
  const reducesBatch = !hasBatchAxis && inputs.some(({ batchAxis }) => batchAxis >= 0);
  if (reducesBatch) return a.degree + ({ Sum: 1, Mean: 0 }[kernel] ?? NaN);
  const axes = [attrs['axis'] ?? attrs['dim'] ?? attrs['dims'] ?? []].flat() as number[];
  const runsAlongBatch =
    /^(Cum|Reverse|GatherV2|(Log)?Softmax$)/.test(kernel) &&
    axes.some((axis) => (axis + a.rank) % a.rank === a.batchAxis);
  if (runsAlongBatch) return NaN;
  if (kernel === 'Multiply') return aggregates > 1 ? NaN : a.degree + b!.degree;
  if (kernel === 'RealDiv') return b!.isAggregate ? NaN : a.degree - b!.degree;
  if (inputs.some(({ degree }) => degree !== a.degree)) return NaN;
  if (linearKernels.has(kernel)) return a.degree;
  return aggregates === 0 && a.degree === 0 ? 0 : NaN;
}

function dataOf({ constants }: LossTrace, id: ValueId): ArrayLike<number> {
  return constants.find(({ value }) => value === id)?.data ?? [];
}

/** Compares a constant's values at batch sizes n and 2n. No tolerance is needed, because doubling a float is exact. */
function degreeOfConstant(single: ArrayLike<number>, double: ArrayLike<number>): Degree {
  const scalesBy = (factor: number) =>
    single.length === double.length && Array.from(single).every((value, at) => factor * value === double[at]);
  return [0, 1, -1].find((degree) => scalesBy(2 ** degree)) ?? NaN;
}
