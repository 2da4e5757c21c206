import { type LayersModel, type Tensor, tf } from '../../engine/tf.ts';
import { leafLayers } from '../layers.ts';

/** The subset of the tf.layers BatchNormalization used here. */
interface BatchNormLayer {
  axis: number;
  momentum: number;
  epsilon: number;
  gamma: LayerWeight;
  beta: LayerWeight;
  movingMean: LayerWeight;
  movingVariance: LayerWeight;
  call: (inputs: Tensor | Tensor[], options: { training?: boolean }) => Tensor | Tensor[];
}

interface LayerWeight {
  read: () => Tensor;
  write: (value: Tensor) => unknown;
}

/** Fields shared by batch and layer normalization. `gamma` and `beta` are unset if `scale` and `center` are false. */
type Normalization = Pick<BatchNormLayer, 'call'> & {
  axis: number | number[];
  scale: boolean;
  center: boolean;
  gamma?: LayerWeight | null;
  beta?: LayerWeight | null;
};

/**
 * Patches normalization layers for the cases in which tf.layers fails to train:
 *
 * - tf.layers reads gamma and beta even if `scale` or `center` is false. They are replaced by constants 1 and 0.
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
      const fixed = (make: typeof tf.ones): LayerWeight => ({ read: () => make(sizes), write: () => undefined });
      normalization.gamma ??= fixed(tf.ones);
      normalization.beta ??= fixed(tf.zeros);
      normalization.scale = normalization.center = true;
      const isBatch = layer.getClassName() === 'BatchNormalization';
      const given = normalization.axis;
      const [axis = 0, ...others] = [given].flat().map((each) => (each < 0 ? each + x.rank : each));
      const isKnown = x.rank <= 4 && (!isBatch || axis === x.rank - 1);
      if (isKnown || others.length > 0) return stock(inputs, options);
      normalization.axis = isBatch ? -1 : [1];
      const normalized = asRows(x, axis, (rows) => stock(rows, options) as Tensor);
      normalization.axis = given;
      return normalized;
    };
  }
}

/** Layers that are frozen, either directly or through an enclosing model. */
function frozenLayers(layers: LayersModel['layers'], isFrozen = false): LayersModel['layers'] {
  return layers.flatMap((layer) => {
    const inner = (layer as Partial<Pick<LayersModel, 'layers'>>).layers ?? [];
    const isOwnFrozen = isFrozen || !layer.trainable;
    return inner.length > 0 ? frozenLayers(inner, isOwnFrozen) : isOwnFrozen ? [layer] : [];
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

/**
 * Replaces training-mode batch normalization over the last axis with a single kernel. tf.layers uses thirteen kernels,
 * which retain more input-sized tensors.
 */
export function useBatchNormKernel(model: LayersModel): void {
  for (const layer of leafLayers(model)) {
    if (layer.getClassName() !== 'BatchNormalization') continue;
    const batchNorm = layer as unknown as BatchNormLayer;
    const stock = batchNorm.call.bind(layer);
    batchNorm.call = (inputs, options) => {
      const x = Array.isArray(inputs) ? (inputs[0] as Tensor) : inputs;
      const { axis, gamma, beta } = batchNorm;
      const isLast = axis === -1 || axis === x.rank - 1;
      if (options.training !== true || !isLast) return stock(inputs, options);
      return normalize(batchNorm, { x, gamma: gamma.read(), beta: beta.read() });
    };
  }
}

function normalize(layer: BatchNormLayer, weights: { x: Tensor; gamma: Tensor; beta: Tensor }): Tensor {
  const { movingMean, movingVariance, epsilon, momentum } = layer;
  const inputs = { ...weights, movingMean: movingMean.read(), movingVariance: movingVariance.read() };
  const result = tf.engine().runKernel<Tensor[]>('BatchNormTraining', inputs, { epsilon, momentum });
  const [y, , , nextMean, nextVariance] = result as [Tensor, Tensor, Tensor, Tensor, Tensor];
  movingMean.write(nextMean);
  movingVariance.write(nextVariance);
  return y;
}
