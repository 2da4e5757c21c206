import * as tf from '@tensorflow/tfjs-core';

/** Returns a tensor of numbers that are uniform in [0, 1). */
type UniformSource = (shape: readonly number[]) => tf.Tensor;

/** The tracer replaces `uniform`, because drawing the masks of a large batch would take minutes and gigabytes. */
export const dropoutNoise: { uniform: UniformSource } = { uniform: (shape) => tf.randomUniform([...shape]) };

/** Computes `tf.dropout(x, rate)` with the same kernels, but draws from {@link dropoutNoise}. */
export function withDropout(x: tf.Tensor, rate: number): tf.Tensor {
  if (!(rate > 0 && rate < 1) || x.dtype !== 'float32') return tf.dropout(x, rate);
  const keptShare = 1 - rate;
  return tf.tidy(() => tf.mul(x, tf.div(tf.floor(tf.add(dropoutNoise.uniform(x.shape), keptShare)), keptShare)));
}
