import { type Tensor, tf } from '../engine/tf.ts';
import { affineOf, type Preprocessing } from '../program/pixels.ts';

/** Normalizes a channels-last feed of values from 0 to 255. */
export function normalizeInput(pixels: Tensor, preprocessing: Preprocessing | undefined): Tensor {
  if (preprocessing === undefined) return pixels;
  const { scale, offset } = affineOf(preprocessing);
  const scaled = tf.mul(pixels, constantOf(scale));
  return offset.every((each) => each === 0) ? scaled : tf.add(scaled, constantOf(offset));
}

/** Scalars broadcast faster. */
function constantOf(values: Float32Array): Tensor {
  return new Set(values).size === 1 ? tf.scalar(values[0] as number) : tf.tensor1d(values);
}
