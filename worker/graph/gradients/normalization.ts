import { override } from '../../engine/override.ts';
import { type LayersModel, type Tensor, tf } from '../../engine/tf.ts';
import { type Layer, leafLayers } from '../layers.ts';

/** The members of tf.layers' BatchNormalization and LayerNormalization that this file uses. */
interface Normalization {
  axis: number | number[];
  epsilon: number;
  scale: boolean;
  center: boolean;
  gamma: { read: () => Tensor };
  beta: { read: () => Tensor };
  call: (inputs: Tensor | Tensor[], options: { training?: boolean }) => Tensor | Tensor[];
}

type BatchNormalization = Normalization & { momentum: number } & Record<
    'movingMean' | 'movingVariance',
    Layer['weights'][0]
  >;

/**
 * Patches normalization layers for the cases in which tf.layers fails to train:
 *
 * - If `scale` or `center` is false, tf.layers reads a gamma or beta that it never created. The patch supplies 1 or 0.
 * - Inputs with more than four axes, or with a batch normalization axis other than the last, are reshaped to 2D.
 *
 * As in Keras, a frozen batch normalization uses its moving statistics and does not update them.
 */
export function patchNormalizations(model: LayersModel): void {
  const frozen = new Set(frozenLayers(model.layers));
  for (const layer of leafLayers(model)) {
    if (!/^(Batch|Layer)Normalization$/.test(layer.getClassName())) continue;
    const normalization = layer as unknown as Normalization;
    const call = normalization.call.bind(layer);
    const stock: typeof call = frozen.has(layer) ? (inputs) => call(inputs, { training: false }) : call;
    normalization.call = (inputs, options) => {
      const [x] = [inputs].flat() as [Tensor];
      const { shape } = x;
      const sizes = [normalization.axis].flat().map((axis) => shape.at(axis) as number);
      normalization.gamma ??= { read: () => tf.ones(sizes) };
      normalization.beta ??= { read: () => tf.zeros(sizes) };
      normalization.scale = normalization.center = true;
      const isBatch = layer.getClassName() === 'BatchNormalization';
      const [axis = 0, ...others] = [normalization.axis].flat().map((each) => (each < 0 ? each + x.rank : each));
      const isKnown = x.rank <= 4 && (!isBatch || axis === x.rank - 1);
      if (isKnown || others.length > 0) return stock(inputs, options);
      using _axis = override(normalization, { axis: isBatch ? -1 : [1] });
      return asRows(x, axis, (rows) => stock(rows, options) as Tensor);
    };
  }
}

function frozenLayers(layers: Layer[], isFrozen = false): Layer[] {
  return layers.flatMap((layer) => {
    const inner = (layer as Partial<Pick<LayersModel, 'layers'>>).layers ?? [];
    const isOwnFrozen = isFrozen || !layer.trainable;
    if (inner.length > 0) return frozenLayers(inner, isOwnFrozen);
    return isOwnFrozen ? [layer] : [];
  });
}

/** Moves `axis` to the end, runs `body` on the tensor flattened to 2D, and restores the original shape. */
function asRows(x: Tensor, axis: number, body: (rows: Tensor) => Tensor): Tensor {
  const axes = [...x.shape.keys()];
  const order = axes.filter((each) => each !== axis).concat(axis);
  const moved = tf.transpose(x, order);
  const result = body(tf.reshape(moved, [-1, x.shape[axis] as number]));
  return tf.transpose(
    tf.reshape(result, moved.shape),
    axes.map((each) => order.indexOf(each)),
  );
}

/** Replaces the normalizations of tf.layers with versions that run fewer kernels and save fewer activations. */
export function useFasterNormalizations(model: LayersModel): void {
  for (const layer of leafLayers(model)) {
    const faster = { BatchNormalization: batchNorm, LayerNormalization: layerNorm }[layer.getClassName()];
    if (faster === undefined) continue;
    const stock = layer.call.bind(layer);
    layer.call = (inputs, options) =>
      faster(layer as never, [inputs].flat()[0]!, options['training'] === true) ?? stock(inputs, options);
  }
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
