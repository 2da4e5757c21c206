import { type LayersModel, type Tensor, tf } from '../../engine/tf.ts';
import { leafLayers } from '../layers.ts';

/** The subset of the tf.layers LayerNormalization used here. */
interface LayerNorm {
  axis: number[];
  epsilon: number;
  gamma: { read: () => Tensor };
  beta: { read: () => Tensor };
  call: (inputs: Tensor | Tensor[]) => Tensor;
}

/**
 * Reimplements layer normalization with broadcasting. tf.layers tiles the mean, variance, gamma and beta to the size of
 * x, and its gradients then need one op per tile.
 */
export function useBroadcastLayerNorm(model: LayersModel): void {
  for (const layer of leafLayers(model)) {
    if (layer.getClassName() !== 'LayerNormalization') continue;
    const layerNorm = layer as unknown as LayerNorm;
    layerNorm.call = (inputs) => {
      const [x] = [inputs].flat() as [Tensor];
      const { axis, epsilon, gamma, beta } = layerNorm;
      const sizes = x.shape.map((size, at) => (axis.includes(at) ? size : 1));
      const scaled = tf.mul(normalized(x, axis, epsilon), tf.reshape(gamma.read(), sizes));
      return tf.add(scaled, tf.reshape(beta.read(), sizes));
    };
  }
}

/**
 * y = (x − mean) / √(variance + ε) and dx = (dy − m(dy) − y · m(dy · y)) / √(variance + ε), with m the mean over
 * `axes`.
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
