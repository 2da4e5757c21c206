import * as tf from '@tensorflow/tfjs-core';
import type { layers } from '@tensorflow/tfjs-layers';
import type { Call, LayerCall, Tensors } from './call.ts';
import { broadcastable, fits } from './keras-masks.ts';

type Tensor = tf.Tensor;
type Layer = layers.Layer;

/** The members of tf.layers' BatchNormalization and LayerNormalization that Hayate uses. */
export interface Normalization {
  axis: number | number[];
  epsilon: number;
  scale: boolean;
  center: boolean;
  gamma: { read: () => Tensor };
  beta: { read: () => Tensor };
}

export type BatchNormalization = Normalization & { momentum: number } & Record<
    'movingMean' | 'movingVariance',
    Layer['weights'][0]
  >;

export const isNormalization = (layer: Layer) => /^(Batch|Layer)Normalization$/.test(layer.getClassName());

/**
 * Calls a normalization layer, also in the cases in which tf.layers fails to train:
 *
 * - If `scale` or `center` is false, tf.layers reads a gamma or beta that it never created. This supplies 1 or 0.
 * - Inputs with more than four axes, or with a batch normalization axis other than the last, are reshaped to 2D.
 *
 * As in Keras, the statistics of a batch leave out the positions that a mask hides.
 */
export function callNormalization({ layer, inputs, options }: LayerCall, next: Call): Tensors {
  const normalization = layer as unknown as Normalization;
  const [x] = [inputs].flat() as [Tensor];
  const axes = [normalization.axis].flat().map((each) => (each < 0 ? each + x.rank : each));
  const sizes = axes.map((axis) => x.shape[axis] as number);
  const complete = {
    gamma: normalization.gamma ?? { read: () => tf.ones(sizes) },
    beta: normalization.beta ?? { read: () => tf.zeros(sizes) },
    scale: true,
    center: true,
  };
  const training = options.training === true;
  const isBatch = layer.getClassName() === 'BatchNormalization';
  const [axis = 0, ...others] = axes;
  const isLast = axis === x.rank - 1;
  const { mask } = options;
  if (isBatch && training && isLast && mask instanceof tf.Tensor && mask.rank < x.rank && fits(mask, x))
    return withSettings(normalization, complete, () => maskedBatchNorm(normalization as BatchNormalization, x, mask));
  const isKnown = x.rank <= 4 && (!isBatch || isLast);
  if (isKnown || others.length > 0) return withSettings(normalization, complete, () => next(inputs, { training }));
  const onRows = () => asRows(x, axis, (rows) => next(rows, { training }) as Tensor);
  return withSettings(normalization, { ...complete, axis: isBatch ? -1 : [1] }, onRows);
}

function withSettings<T>(layer: Normalization, settings: Partial<Normalization>, body: () => T): T {
  const { axis, gamma, beta, scale, center } = layer;
  Object.assign(layer, settings);
  try {
    return body();
  } finally {
    Object.assign(layer, { axis, gamma, beta, scale, center });
  }
}

/** Whether plain TensorFlow.js fails on this layer's input, or on some backends normalizes along the wrong axis. */
export function needsReshaping(layer: Layer): boolean {
  if (!isNormalization(layer)) return false;
  const rank = layer.inputSpec?.[0]?.ndim ?? layer.inboundNodes[0]?.inputTensors[0]?.rank ?? 0;
  const { axis } = layer as unknown as Normalization;
  return rank > 4 || (typeof axis === 'number' && axis !== -1 && axis !== rank - 1);
}

function maskedBatchNorm(layer: BatchNormalization, x: Tensor, mask: Tensor): Tensor {
  const { gamma, beta, movingMean, movingVariance, epsilon, momentum } = layer;
  const axes = [...x.shape.keys()].slice(0, -1);
  const counted = broadcastable(tf.cast(mask, 'float32'), x);
  const valuesPerPosition = x.size / mask.size / (x.shape.at(-1) as number);
  const count = tf.maximum(tf.mul(tf.sum(counted), valuesPerPosition), 1);
  const meanOf = (values: Tensor) => tf.div(tf.sum(tf.mul(values, counted), axes), count);
  const mean = meanOf(x);
  const centered = tf.sub(x, mean);
  const variance = meanOf(tf.square(centered));
  movingMean.write(tf.add(tf.mul(movingMean.read(), momentum), tf.mul(mean, 1 - momentum)));
  movingVariance.write(tf.add(tf.mul(movingVariance.read(), momentum), tf.mul(variance, 1 - momentum)));
  return tf.add(tf.mul(centered, tf.mul(tf.rsqrt(tf.add(variance, epsilon)), gamma.read())), beta.read());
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
