import { type LayersModel, type Tensor, tf } from '../../engine/tf.ts';
import { leafLayers } from '../layers.ts';

/** The fields of tf.layers' layer normalisation that are used here. */
interface LayerNorm {
  axis: number[];
  epsilon: number;
  gamma: { read: () => Tensor };
  beta: { read: () => Tensor };
  call: (inputs: Tensor | Tensor[]) => Tensor;
}

/**
 * Computes layer normalisations by few ops. tf.layers repeats mean, variance, scale and centre until they are as large as x, and their gradients
 * take an op for each repetition.
 */
export function useShortLayerNorm(model: LayersModel): void {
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

/** y = (x − mean) / √(variance + ε). With the mean over `axes` as m, dx = (dy − m(dy) − y · m(dy · y)) / √(variance + ε). */
function normalized(x: Tensor, axes: number[], epsilon: number): Tensor {
  const mean = (values: Tensor) => tf.mean(values, axes, true);
  return tf.customGrad((...given) => {
    const [values, save] = given as unknown as [Tensor, (tensors: Tensor[]) => void];
    const centred = tf.sub(values, mean(values));
    const factor = tf.rsqrt(tf.add(mean(tf.square(centred)), epsilon));
    const y = tf.mul(centred, factor);
    save([y, factor]);
    const gradFunc = (dy: Tensor, saved: Tensor[]) => {
      const [result, scale] = saved as [Tensor, Tensor];
      return tf.mul(tf.sub(tf.sub(dy, mean(dy)), tf.mul(result, mean(tf.mul(dy, result)))), scale);
    };
    return { value: y, gradFunc };
  })(x);
}
