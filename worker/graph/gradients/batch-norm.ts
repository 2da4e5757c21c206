import { type LayersModel, type Tensor, tf } from '../../engine/tf.ts';
import { leafLayers } from '../layers.ts';

/** The fields of tf.layers' batch normalisation that are used here. */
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

/** The fields that batch and layer normalisation have in common. `gamma` and `beta` are missing if the layer has no scale or no centre. */
type Normalization = Pick<BatchNormLayer, 'call'> & {
  axis: number | number[];
  scale: boolean;
  center: boolean;
  gamma?: LayerWeight | null;
  beta?: LayerWeight | null;
};

/**
 * Lets normalisations be trained with which tf.layers fails:
 *
 * - Without scale or centre tf.layers reads them all the same. They get a factor of 1 and a summand of 0, which are not trained.
 * - Tensors with more than four axes, and batch normalisation over another axis than the last. The tensor is brought into rows and
 * normalised there.
 *
 * A batch normalisation that is not trainable normalises by its moving averages and keeps them, as in Keras.
 */
export function completeNormalizations(model: LayersModel): void {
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

/** The layers that are not trainable, by themselves or since a model around them is not. */
function frozenLayers(layers: LayersModel['layers'], isFrozen = false): LayersModel['layers'] {
  return layers.flatMap((layer) => {
    const inner = (layer as Partial<Pick<LayersModel, 'layers'>>).layers ?? [];
    const isOwnFrozen = isFrozen || !layer.trainable;
    return inner.length > 0 ? frozenLayers(inner, isOwnFrozen) : isOwnFrozen ? [layer] : [];
  });
}

/** Moves `axis` to the end, runs `body` on the tensor as rows, and restores axes and shape. */
function asRows(x: Tensor, axis: number, body: (rows: Tensor) => Tensor): Tensor {
  const axes = [...x.shape.keys()];
  const order = axes.filter((each) => each !== axis).concat(axis);
  const moved = tf.transpose(x, order);
  const made = body(tf.reshape(moved, [-1, x.shape[axis] as number]));
  return tf.transpose(
    tf.reshape(made, moved.shape),
    axes.map((each) => order.indexOf(each)),
  );
}

/**
 * Computes batch normalisations over the last axis by one kernel while they are trained. tf.layers needs thirteen kernels, which keep more
 * tensors of the size of x.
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
  const made = tf.engine().runKernel<Tensor[]>('BatchNormTraining', inputs, { epsilon, momentum });
  const [y, , , nextMean, nextVariance] = made as [Tensor, Tensor, Tensor, Tensor, Tensor];
  movingMean.write(nextMean);
  movingVariance.write(nextVariance);
  return y;
}
