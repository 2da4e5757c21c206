import { type Tensor, tf } from '../../engine/tf.ts';
import { type LeanRule, run } from './rule.ts';

/** How much of each element along an old axis is in an element along the new one. */
type Shares = (place: number, add: (from: number, share: number) => void) => void;

const nearest: Shares = (place, add) => add(Math.floor(place), 1);

const linear: Shares = (place, add) => {
  const middle = place - 0.5;
  const before = Math.floor(middle);
  add(before, 1 - (middle - before));
  add(before + 1, middle - before);
};

/** A matrix that takes the gradient along an axis of `to` elements back to one of `from`: [1, from, to]. */
function backwards(from: number, to: number, sharesOf: Shares): Tensor {
  const matrix = new Float32Array(from * to);
  for (let at = 0; at < to; at++) {
    sharesOf(((at + 0.5) * from) / to, (index, share) => {
      const row = Math.min(Math.max(index, 0), from - 1);
      matrix[row * to + at] = (matrix[row * to + at] as number) + share;
    });
  }
  return tf.tensor3d(matrix, [1, from, to]);
}

/** TensorFlow.js takes `halfPixelCenters` for false in the gradient. With it, the gradient is a product of matrices here. */
const resize =
  (name: string, sharesOf: Shares): LeanRule =>
  ({ dy, input, inputShape, attrs }) => ({
    images: () => {
      if (attrs['halfPixelCenters'] !== true) return run(name, { images: input('images'), dy }, attrs);
      const [n, height, width, channels] = inputShape('images') as [number, number, number, number];
      const [, newHeight, newWidth] = dy.shape as [number, number, number];
      const rows = tf.matMul(
        backwards(height, newHeight, sharesOf),
        tf.reshape(dy, [n, newHeight, newWidth * channels]),
      );
      const columns = tf.reshape(rows, [n * height, newWidth, channels]);
      return tf.reshape(tf.matMul(backwards(width, newWidth, sharesOf), columns), [n, height, width, channels]);
    },
  });

/** Gradients of resized images. */
export const resizeRules: ReadonlyMap<string, LeanRule> = new Map([
  ['ResizeBilinear', resize('ResizeBilinearGrad', linear)],
  ['ResizeNearestNeighbor', resize('ResizeNearestNeighborGrad', nearest)],
]);
