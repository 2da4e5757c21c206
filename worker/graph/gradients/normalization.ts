import { type Tensor, tf } from '../../engine/tf.ts';
import type { Call } from '../../layers/call.ts';
import type { BatchNormalization, Normalization } from '../../layers/normalization-call.ts';
import type { Layer } from '../layers.ts';

/** Returns a version of a normalization layer's `call` that runs fewer kernels and saves fewer activations. */
export function fasterNormalization(layer: Layer, stock: Call): Call {
  const faster = layer.getClassName() === 'BatchNormalization' ? batchNorm : layerNorm;
  return (inputs, options) =>
    faster(layer as never, [inputs].flat()[0]!, options.training === true) ?? stock(inputs, options);
}

/** Batch normalization as one kernel instead of 13. Returns undefined in evaluation, or if `axis` is not last. */
function batchNorm(layer: BatchNormalization, x: Tensor, training: boolean): Tensor | undefined {
  const { axis, gamma, beta, movingMean, movingVariance, epsilon, momentum } = layer;
  if (!training || (axis !== -1 && axis !== x.rank - 1)) return undefined;
  const weights = { gamma: gamma.read(), beta: beta.read() };
  const inputs = { x, ...weights, movingMean: movingMean.read(), movingVariance: movingVariance.read() };
  const [y, , , nextMean, nextVariance] = tf
    .engine()
    .runKernel<Tensor[]>('BatchNormTraining', inputs, { epsilon, momentum });
  movingMean.write(nextMean!);
  movingVariance.write(nextVariance!);
  return y;
}

/**
 * Layer normalization that broadcasts gamma and beta. The version in tf.layers uses `tile` instead, which is slower
 * because the backward pass runs one op per tiled copy.
 */
function layerNorm({ axis, epsilon, gamma, beta }: Normalization, x: Tensor): Tensor {
  const axes = [axis].flat();
  const sizes = x.shape.map((size, at) => (axes.includes(at) ? size : 1));
  const scaled = tf.mul(normalized(x, axes, epsilon), tf.reshape(gamma.read(), sizes));
  return tf.add(scaled, tf.reshape(beta.read(), sizes));
}

/**
 * Normalizes `x`, with a custom gradient. Let m be the mean over `axes`, and s = √(variance + ε).
 * Then y = (x − m(x)) / s, and dx = (dy − m(dy) − y · m(dy · y)) / s.
 */
function normalized(x: Tensor, axes: number[], epsilon: number): Tensor {
  const mean = (values: Tensor) => tf.mean(values, axes, true);
  return tf.customGrad((...given) => {
    const [values, save] = given as unknown as [Tensor, (tensors: Tensor[]) => void];
    const centered = tf.sub(values, mean(values));
    const factor = tf.rsqrt(tf.add(mean(tf.square(centered)), epsilon));
    const y = tf.mul(centered, factor);
    save([y, factor]);
    const gradFunc = (dy: Tensor, saved: Tensor[]) => {
      const [result, scale] = saved as [Tensor, Tensor];
      return tf.mul(tf.sub(tf.sub(dy, mean(dy)), tf.mul(result, mean(tf.mul(dy, result)))), scale);
    };
    return { value: y, gradFunc };
  })(x);
}
