import { type Tensor, tf } from '../../engine/tf.ts';
import { type GradientRule, run } from './rule.ts';

/** Calls `add` with the index and weight of each input element that is used to interpolate at `coordinate`. */
type Interpolation = (coordinate: number, add: (from: number, weight: number) => void) => void;

const nearest: Interpolation = (coordinate, add) => add(Math.floor(coordinate), 1);

const linear: Interpolation = (coordinate, add) => {
  const middle = coordinate - 0.5;
  const before = Math.floor(middle);
  add(before, 1 - (middle - before));
  add(before + 1, middle - before);
};

/** The transposed interpolation matrix for resizing one axis, of shape [1, from, to]. */
function backwards(from: number, to: number, interpolate: Interpolation): Tensor {
  const matrix = new Float32Array(from * to);
  for (let at = 0; at < to; at++) {
    interpolate(((at + 0.5) * from) / to, (index, weight) => {
      const row = Math.min(Math.max(index, 0), from - 1);
      matrix[row * to + at] = (matrix[row * to + at] as number) + weight;
    });
  }
  return tf.tensor3d(matrix, [1, from, to]);
}

/**
 * The gradient of an image resize. TensorFlow.js's gradient kernel ignores `halfPixelCenters`. So if that option is
 * set, the gradient is computed with matmuls instead.
 */
const resize =
  (name: string, interpolate: Interpolation): GradientRule =>
  ({ dy, input, inputShape, attrs }) => ({
    images: () => {
      if (attrs['halfPixelCenters'] !== true) return run(name, { images: input('images'), dy }, attrs);
      const [n, height, width, channels] = inputShape('images') as [number, number, number, number];
      const [, newHeight, newWidth] = dy.shape as [number, number, number];
      const rows = tf.matMul(
        backwards(height, newHeight, interpolate),
        tf.reshape(dy, [n, newHeight, newWidth * channels]),
      );
      const columns = tf.reshape(rows, [n * height, newWidth, channels]);
      return tf.reshape(tf.matMul(backwards(width, newWidth, interpolate), columns), [n, height, width, channels]);
    },
  });

export const resizeRules = {
  ResizeBilinear: resize('ResizeBilinearGrad', linear),
  ResizeNearestNeighbor: resize('ResizeNearestNeighborGrad', nearest),
};
