import { type LayersModel, type Tensor, tf } from '../../engine/tf.ts';
import { type Layer, leafLayers } from '../layers.ts';

/** 1 for positions that count and 0 for padding, as float32. Undefined if all positions count. */
export type Mask = Tensor | undefined;

/**
 * Runs the model in `forward` and also returns the Keras mask of each output, which TensorFlow.js discards. The shape
 * of a mask is a prefix of its output's shape.
 */
export function withOutputMasks(
  model: LayersModel,
  forward: () => Tensor | Tensor[],
): { predictions: Tensor[]; masks: Mask[] } {
  const masks = new Map<Tensor, Tensor>();
  const layers = new Set(leafLayers(model));
  for (const layer of layers) {
    const apply = layer.apply.bind(layer);
    layer.apply = (given, options) => {
      const result = apply(given, options);
      const inputs = [given].flat() as Tensor[];
      const outputMasks = propagate(
        layer,
        inputs,
        inputs.map((input) => masks.get(input) ?? null),
      );
      ([result].flat() as Tensor[]).forEach((output, at) => {
        const mask = outputMasks[at];
        // Kept, because the model runs in a tf.tidy.
        if (mask?.shape.every((size, axis) => size === output.shape[axis])) masks.set(output, tf.keep(tf.clone(mask)));
      });
      return result;
    };
  }
  try {
    const predictions = [forward()].flat();
    const found = predictions.map((prediction) => masks.get(prediction));
    return { predictions, masks: found.map((mask) => mask && tf.cast(mask, 'float32')) };
  } finally {
    for (const layer of layers) Reflect.deleteProperty(layer, 'apply');
    tf.dispose([...masks.values()]);
  }
}

/** Layers that propagate masks in Keras, but not in TensorFlow.js. */
const activationLayers = new Set(['LeakyReLU', 'ELU', 'ThresholdedReLU']);

function propagate(layer: Layer, inputs: Tensor[], masks: (Tensor | null)[]): (Tensor | null)[] {
  if (activationLayers.has(layer.getClassName())) return masks;
  return layer.supportsMasking ? [layer.computeMask(inputs, masks as Tensor[])].flat() : [];
}

/** Also masks the positions whose label is `ignoreIndex`. */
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

/** Replaces masked class indices, which may be out of range, with class 0. */
export function maskedLabels(labels: Tensor, mask: Mask): Tensor {
  return tf.cast(mask === undefined ? labels : masked(tf.cast(labels, 'float32'), mask), 'int32');
}

/** The number of unmasked elements in a tensor of `size` elements. */
export function unmaskedCount(size: number, mask: Mask): Tensor {
  return mask === undefined ? tf.scalar(size) : tf.mul(tf.sum(mask), size / mask.size);
}
