import * as tf from '@tensorflow/tfjs-core';

/**
 * Hugging Face's `rope_theta`, or for scaled variants such as Llama 3's, its `inv_freq`: `headDim / 2` frequencies in
 * radians per position. With fewer, the last features are not rotated. `scale` multiplies those that are.
 */
export type Rotary = { theta: number } | { frequencies: readonly number[]; scale?: number };

/**
 * Rotary position embedding (Su et al., 2021) of `[batchSize, length, heads, headDim]`. As in Hugging Face's
 * `rotate_half`, the first half of the rotated features is paired with the second.
 */
export function rotate(x: tf.Tensor4D, rotary: Rotary): tf.Tensor4D {
  const [, length, , headDim] = x.shape;
  const pairs = 'theta' in rotary ? headDim / 2 : rotary.frequencies.length;
  const table = (data: Float32Array) => tf.tensor(data, [length, 1, pairs]);
  const [cos, sin] = tablesOf(rotary, length, pairs).map(table) as [tf.Tensor, tf.Tensor];
  const sizes = [pairs, pairs, headDim - 2 * pairs].filter((size) => size > 0);
  const [real, imaginary, ...rest] = tf.split(x, sizes, 3) as [tf.Tensor, tf.Tensor];
  return tf.concat<tf.Tensor4D>(
    [tf.sub(tf.mul(real, cos), tf.mul(imaginary, sin)), tf.add(tf.mul(imaginary, cos), tf.mul(real, sin)), ...rest],
    3,
  );
}

/** All layers of a model use the same tables, and computing them dominates tracing. */
let cached: { key: string; tables: Float32Array[] } | undefined;

function tablesOf(rotary: Rotary, length: number, pairs: number): Float32Array[] {
  const key = JSON.stringify([rotary, length, pairs]);
  if (cached?.key === key) return cached.tables;
  const { frequencies, scale = 1 } =
    'theta' in rotary
      ? { frequencies: Array.from({ length: pairs }, (_, pair) => rotary.theta ** (-pair / pairs)) }
      : rotary;
  const angles = new Float64Array(length * pairs).map(
    (_, at) => Math.floor(at / pairs) * (frequencies[at % pairs] as number),
  );
  cached = {
    key,
    tables: [Math.cos, Math.sin].map((of) => new Float32Array(angles.map((angle) => scale * of(angle)))),
  };
  return cached.tables;
}
