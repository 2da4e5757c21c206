import { type Tensor, tf } from '../../engine/tf.ts';
import { kerasMaskOf } from '../../layers/keras-masks.ts';

/** 1 for positions that count and 0 for padding, as float32. Undefined if all positions count. */
export type Mask = Tensor | undefined;

/** Pairs a model's outputs with their Keras masks. The shape of a mask is a prefix of its output's shape. */
export function withOutputMasks(outputs: Tensor | Tensor[]): { predictions: Tensor[]; masks: Mask[] } {
  const predictions = [outputs].flat();
  return { predictions, masks: predictions.map(kerasMaskOf).map((mask) => mask && tf.cast(mask, 'float32')) };
}

/** Returns a mask that excludes the positions whose label is `ignoreIndex`, in addition to those `mask` excludes. */
export function maskIgnored(mask: Mask, labels: Tensor, ignoreIndex: number | undefined): Mask {
  if (ignoreIndex === undefined) return mask;
  return masked(tf.cast(tf.notEqual(tf.cast(labels, 'float32'), ignoreIndex), 'float32'), mask);
}

/** Zeroes the masked positions of float32 values. The mask is broadcast over trailing axes. */
export function masked(values: Tensor, mask: Mask): Tensor {
  if (mask === undefined) return values;
  return tf.mul(
    values,
    tf.reshape(
      mask,
      values.shape.map((_, axis) => mask.shape[axis] ?? 1),
    ),
  );
}

/** Replaces the labels at masked positions with class 0, because those labels may be out of range. */
export function maskedLabels(labels: Tensor, mask: Mask): Tensor {
  return tf.cast(mask === undefined ? labels : masked(tf.cast(labels, 'float32'), mask), 'int32');
}

/** Gives masked positions the labels that a cross entropy ignores: the index −1, or weights of 0. */
export function ignoredLabels(labels: Tensor, mask: Mask): Tensor {
  if (mask === undefined || labels.dtype !== 'int32') return masked(labels, mask);
  return tf.cast(tf.sub(masked(tf.add(tf.cast(labels, 'float32'), 1), mask), 1), 'int32');
}

export function unmaskedCount(size: number, mask: Mask): Tensor {
  return mask === undefined ? tf.scalar(size) : tf.mul(tf.sum(mask), size / mask.size);
}
