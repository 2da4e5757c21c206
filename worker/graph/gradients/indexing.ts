import { elementsOf } from '../../engine/tensor.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import type { Decomposition } from './rule.ts';

type Masks = [number, number, number, number, number];

const intTensor = (numbers: readonly number[]) => tf.tensor1d([...numbers], 'int32');

/** Implements StridedSlice with `tf.slice` for the axes with stride 1, and `tf.gather` for all other axes. */
const stridedSlice: Decomposition = ({ x }, attrs) => {
  const { begin, end, strides } = attrs as Readonly<Record<'begin' | 'end' | 'strides', number[]>>;
  const masks = ['begin', 'end', 'ellipsis', 'newAxis', 'shrinkAxis'].map((name) => attrs[`${name}Mask`]) as Masks;
  const { shape } = x as Tensor;
  const read = tf.slice_util.sliceInfo(shape, begin, end, strides, ...masks);
  const sizes = tf.slice_util.computeOutShape(read.begin, read.end, read.strides).map((size) => Math.max(0, size));
  const isNext = read.strides.map((stride, axis) => stride === 1 || sizes[axis] === 1);
  const rows = tf.slice(
    x as Tensor,
    shape.map((_, axis) => (isNext[axis] ? (read.begin[axis] as number) : 0)),
    shape.map((size, axis) => (isNext[axis] ? (sizes[axis] as number) : size)),
  );
  const strided = read.strides.reduce((from, stride, axis) => {
    if (isNext[axis]) return from;
    const first = read.begin[axis] as number;
    return tf.gather(
      from,
      intTensor(Array.from({ length: sizes[axis] as number }, (_, at) => first + at * stride)),
      axis,
    );
  }, rows);
  return tf.reshape(strided, read.finalShape);
};

/** Converts each row of `indices` to a flat index. A row holds coordinates in the leading axes of `shape`. */
function flatIndices(indices: Tensor, shape: readonly number[]): Tensor {
  const depth = indices.shape.at(-1) as number;
  const steps = Array.from({ length: depth }, (_, axis) => elementsOf(shape.slice(axis + 1, depth)));
  return tf.reshape(tf.sum(tf.mul(indices, intTensor(steps)), -1), [-1]);
}

const gatherNd: Decomposition = ({ params, indices }) => {
  const { shape } = params as Tensor;
  const depth = indices?.shape.at(-1) as number;
  const rows = tf.reshape(params as Tensor, [elementsOf(shape.slice(0, depth)), ...shape.slice(depth)]);
  const read = tf.gather(rows, flatIndices(indices as Tensor, shape));
  return tf.reshape(read, [...(indices as Tensor).shape.slice(0, -1), ...shape.slice(depth)]);
};

const scatterNd: Decomposition = ({ indices, updates }, attrs) => {
  const shape = attrs['shape'] as number[];
  const depth = indices?.shape.at(-1) as number;
  const offsets = flatIndices(indices as Tensor, shape);
  const rows = tf.reshape(updates as Tensor, [offsets.size, ...shape.slice(depth)]);
  return tf.reshape(tf.unsortedSegmentSum(rows, offsets as never, elementsOf(shape.slice(0, depth))), shape);
};

const depthToSpace: Decomposition = ({ x }, { blockSize, dataFormat }) => {
  const size = blockSize as number;
  const isFirst = dataFormat === 'NCHW';
  const moved = isFirst ? tf.transpose(x as Tensor, [0, 2, 3, 1]) : (x as Tensor);
  const [n, height, width, channels] = moved.shape as [number, number, number, number];
  const rest = channels / size ** 2;
  const blocks = tf.transpose(tf.reshape(moved, [n, height, width, size, size, rest]), [0, 1, 3, 2, 4, 5]);
  const larger = tf.reshape(blocks, [n, height * size, width * size, rest]);
  return isFirst ? tf.transpose(larger, [0, 3, 1, 2]) : larger;
};

/** These indexing kernels have no gradient in TensorFlow.js, so they are rewritten with differentiable ops. */
export const indexing: Readonly<Record<string, Decomposition>> = {
  DepthToSpace: depthToSpace,
  FlipLeftRight: ({ image }) => tf.reverse(image as Tensor, 2),
  GatherNd: gatherNd,
  ScatterNd: scatterNd,
  StridedSlice: stridedSlice,
};
