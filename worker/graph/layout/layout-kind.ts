import type { Format } from '../../engine/formats.ts';
import { orderOf } from '../../engine/formats.ts';
import { unaryKernels } from '../../engine/kernel-call.ts';
import { type Graph, inputsOf, type Node, type Value, type ValueId } from '../graph.ts';

/** In which formats (orders of axes in memory) a node accepts tensors with four axes. */
export type LayoutKind =
  /** Images and filters in the formats that the engine's convolutions want. */
  | 'convolution'
  /** Images in any format, if all have the same. The result has it too. */
  | 'pooling'
  /** Any format, if all tensors have the same. The result has it too. */
  | 'elementwise'
  /** Any format in which the axes that remain are in their logical order. */
  | 'reduction'
  | 'plain';

type Values = Pick<Graph, 'values'>;

/** The layout kind of `node`. */
export function layoutKindOf(graph: Values, node: Node): LayoutKind {
  if (convolutions.has(node.kernel)) return isLaidOut(graph, node) ? 'convolution' : 'plain';
  if (poolings.has(node.kernel)) return 'pooling';
  if (elementwise.has(node.kernel)) return isEven(graph, node) ? 'elementwise' : 'plain';
  const isReduction = (node.kernel === 'Sum' || node.kernel === 'Mean') && node.attrs['keepDims'] !== true;
  return isReduction ? 'reduction' : 'plain';
}

/** Whether the format of a value matters: it has four axes and more than one element. */
export function isOrdered({ shape }: Pick<Value, 'shape'>): boolean {
  return shape.length === 4 && shape.some((size) => size > 1);
}

/** The axes of a reduction as positions in a tensor of `format`. Undefined if the remaining axes would not be in their logical order. */
export function reducedPlaces(attrs: Node['attrs'], format: Format): number[] | undefined {
  const given = attrs['axis'] as number | readonly number[] | undefined;
  const axes = given === undefined ? [0, 1, 2, 3] : [given].flat().map((axis) => (axis + 4) % 4);
  const order = orderOf(format, 4);
  const left = order.filter((axis) => !axes.includes(axis));
  if (left.some((axis, at) => at > 0 && axis < (left[at - 1] as number))) return undefined;
  return axes.map((axis) => order.indexOf(axis)).sort((a, b) => a - b);
}

const convolutions = new Set(['Conv2D', 'FusedConv2D', 'Conv2DBackpropInput', 'Conv2DBackpropFilter']);
const poolings = new Set(['MaxPool', 'MaxPoolGrad', 'MaxPoolReluGrad']);

/** Kernels that compute every element by itself. */
const elementwise = new Set([
  ...unaryKernels,
  ...'IsFinite IsInf IsNan Cast ClipByValue LeakyRelu Step'.split(' '),
  ...'Add AddN Atan2 FloorDiv Maximum Minimum Mod Multiply Pow RealDiv SquaredDifference Sub'.split(' '),
  ...'Equal Greater GreaterEqual Less LessEqual LogicalAnd LogicalOr LogicalXor NotEqual'.split(' '),
  ...'EluGrad Prelu ReluGrad Select'.split(' '),
]);

const valueOf = (graph: Values, id: ValueId) => graph.values[id] as Value;

/** Whether a convolution has float32 tensors, and no bias or one with a number for each channel. */
function isLaidOut(graph: Values, { inputs }: Node): boolean {
  return Object.entries(inputs).every(([name, ids]) => {
    const { shape, dtype } = valueOf(graph, ids as ValueId);
    return dtype === 'float32' && shape.length === (name === 'bias' ? 1 : 4);
  });
}

/** Whether each operand is a single number or has the shape of the result, so that nothing is broadcast along an axis. */
function isEven(graph: Values, node: Node): boolean {
  const [output] = node.outputs.map((id) => valueOf(graph, id));
  if (output === undefined || output.aliasOf !== undefined || !isOrdered(output)) return false;
  return inputsOf(node).every((id) => {
    const { shape } = valueOf(graph, id);
    return shape.every((size) => size === 1) || shape.join() === output.shape.join();
  });
}
