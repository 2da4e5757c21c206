import { type Tensor, tf } from '../../engine/tf.ts';
import type { GradientRule } from './rule.ts';

type Scan = { axis: number; exclusive?: boolean; reverse?: boolean };

/** The gradient of a cumulative sum is the cumulative sum in the opposite direction. */
const reverseCumsum = (dy: Tensor, attrs: Readonly<Record<string, unknown>>) => {
  const { axis, exclusive, reverse } = attrs as unknown as Scan;
  return tf.cumsum(dy, axis, exclusive, !reverse);
};

/** Scatters the gradient to the top-k positions. All other positions get 0. */
const topK: GradientRule = ({ dy, inputShape, output }) => ({
  x: () => {
    const shape = inputShape('x');
    const [length, count] = [shape, dy.shape].map((sizes) => sizes.at(-1)) as [number, number];
    const rows = dy.size / count;
    const firsts = tf.tensor2d(
      Int32Array.from({ length: rows }, (_, row) => row * length),
      [rows, 1],
      'int32',
    );
    const indices = tf.reshape(tf.add(tf.reshape(output(1), [rows, count]), firsts), [-1]);
    return tf.reshape(tf.unsortedSegmentSum(tf.reshape(dy, [-1]), indices as never, rows * length), shape);
  },
});

const diagonal: GradientRule = ({ dy, inputShape }) => ({
  x: () => {
    const length = Math.sqrt(dy.size);
    const masked = tf.mul(tf.reshape(dy, [length, length]), tf.eye(length));
    return tf.reshape(tf.sum(masked, 1), inputShape('x'));
  },
});

/** Gradients that TensorFlow.js does not implement, or implements only for some axes. */
export const missingRules: ReadonlyMap<string, GradientRule> = new Map<string, GradientRule>([
  [
    'Cumprod',
    ({ dy, input, output, attrs }) => ({
      x: () => tf.divNoNan(reverseCumsum(tf.mul(dy, output()), attrs), input('x')),
    }),
  ],
  ['Cumsum', ({ dy, attrs }) => ({ x: () => reverseCumsum(dy, attrs) })],
  ['Diag', diagonal],
  ['TopK', topK],
]);

/** Ops whose TensorFlow.js gradients are not reduced over broadcast axes. */
export const needsUnbroadcast: ReadonlySet<string> = new Set([
  'BatchMatMul',
  'Maximum',
  'Minimum',
  'SquaredDifference',
]);
