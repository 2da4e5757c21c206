import type { Format } from '../../engine/formats.ts';
import { orderOf } from '../../engine/formats.ts';
import { unaryKernels } from '../../engine/kernel-call.ts';
import { type Graph, inputsOf, type Node, type Value, type ValueId } from '../graph.ts';

/** Which memory formats (axis orders) a node accepts for 4D tensors. */
export type LayoutKind =
  /** The engine's preferred image and filter formats. */
  | 'convolution'
  /** Any image format, shared by all inputs and the output. */
  | 'pooling'
  /** Any format, shared by all inputs and the output. */
  | 'elementwise'
  /** Any format that keeps the unreduced axes in their logical order. */
  | 'reduction'
  | 'plain';

type Values = Pick<Graph, 'values'>;

export function layoutKindOf(graph: Values, node: Node): LayoutKind {
  if (convolutions.has(node.kernel)) return isLaidOut(graph, node) ? 'convolution' : 'plain';
  if (poolings.has(node.kernel)) return 'pooling';
  if (elementwise.has(node.kernel)) return hasNoBroadcast(graph, node) ? 'elementwise' : 'plain';
  const isReduction = (node.kernel === 'Sum' || node.kernel === 'Mean') && node.attrs['keepDims'] !== true;
  return isReduction ? 'reduction' : 'plain';
}

/** Whether the format of a value matters: it has four axes and more than one element. */
export function isLayoutSensitive({ shape }: Pick<Value, 'shape'>): boolean {
  return shape.length === 4 && shape.some((size) => size > 1);
}

/** Maps a reduction's axes to `format`. Returns undefined if the remaining axes would be out of logical order. */
export function reducedAxes(attrs: Node['attrs'], format: Format): number[] | undefined {
  const given = attrs['axis'] as number | readonly number[] | undefined;
  const axes = given === undefined ? [0, 1, 2, 3] : [given].flat().map((axis) => (axis + 4) % 4);
  const order = orderOf(format, 4);
  const left = order.filter((axis) => !axes.includes(axis));
  if (left.some((axis, at) => at > 0 && axis < (left[at - 1] as number))) return undefined;
  return axes.map((axis) => order.indexOf(axis)).sort((a, b) => a - b);
}

const convolutions = new Set(['Conv2D', 'FusedConv2D', 'Conv2DBackpropInput', 'Conv2DBackpropFilter']);
const poolings = new Set(['MaxPool', 'MaxPoolGrad', 'MaxPoolReluGrad']);

const elementwise = new Set([
  ...unaryKernels,
  ...'IsFinite IsInf IsNan Cast ClipByValue LeakyRelu Step'.split(' '),
  ...'Add AddN Atan2 FloorDiv Maximum Minimum Mod Multiply Pow RealDiv SquaredDifference Sub'.split(' '),
  ...'Equal Greater GreaterEqual Less LessEqual LogicalAnd LogicalOr LogicalXor NotEqual'.split(' '),
  ...'EluGrad Prelu ReluGrad Select'.split(' '),
]);

const valueOf = (graph: Values, id: ValueId) => graph.values[id] as Value;

/** Whether a convolution's inputs are all float32 and its bias, if any, is per channel. */
function isLaidOut(graph: Values, { inputs }: Node): boolean {
  return Object.entries(inputs).every(([name, ids]) => {
    const { shape, dtype } = valueOf(graph, ids as ValueId);
    return dtype === 'float32' && shape.length === (name === 'bias' ? 1 : 4);
  });
}

/** Whether every operand is a scalar or has the output's shape, so that no per-axis broadcasting occurs. */
function hasNoBroadcast(graph: Values, node: Node): boolean {
  const [output] = node.outputs.map((id) => valueOf(graph, id));
  if (output === undefined || output.aliasOf !== undefined || !isLayoutSensitive(output)) return false;
  return inputsOf(node).every((id) => {
    const { shape } = valueOf(graph, id);
    return shape.every((size) => size === 1) || shape.join() === output.shape.join();
  });
}
