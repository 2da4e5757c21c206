import * as tf from '@tensorflow/tfjs-core';
import { layers } from '@tensorflow/tfjs-layers';

type Tensor = tf.Tensor;
export type Masks = readonly (Tensor | null | undefined)[];

const masks = new WeakMap<Tensor, Tensor>();

/** The boolean Keras mask of a layer's output: false for padding. Its shape is a prefix of the output's shape. */
export function kerasMaskOf(output: Tensor): Tensor | undefined {
  const mask = masks.get(output);
  return mask?.isDisposed ? undefined : mask;
}

export const fits = (mask: Tensor, { shape }: Tensor) => mask.shape.every((size, axis) => size === shape[axis]);

/** Returns a tensor with the values of `x` that has `mask`, or no mask if `mask` is undefined. */
export function withMask(x: Tensor, mask: Tensor | undefined): Tensor {
  const copy = tf.clone(x);
  if (mask !== undefined) masks.set(copy, mask.dtype === 'bool' ? mask : tf.cast(mask, 'bool'));
  return copy;
}

/** Appends axes of size 1 to a mask, so that it broadcasts over `x`. */
export function broadcastable(mask: Tensor, x: Tensor): Tensor {
  return tf.reshape(
    mask,
    x.shape.map((_, axis) => mask.shape[axis] ?? 1),
  );
}

let depth = 0;
const kept: Tensor[] = [];

/** Runs a layer, and attaches the masks that `masksOf` returns to its outputs. */
export function attachingMasks<T extends Tensor | Tensor[]>(run: () => T, masksOf: (outputs: Tensor[]) => Masks): T {
  depth++;
  try {
    const result = run();
    const outputs = [result].flat() as Tensor[];
    const outputMasks = masksOf(outputs);
    outputs.forEach((output, at) => {
      const mask = outputMasks[at];
      masks.delete(output);
      if (!mask || !fits(mask, output)) return;
      const copy = tf.clone(mask);
      masks.set(output, copy);
      // A layer inside another layer runs in tf.tidy, which would dispose the inner layer's mask. So keep the masks of
      // inner layers until the outermost layer returns.
      if (depth > 1) kept.push(tf.keep(copy));
    });
    return result;
  } finally {
    if (--depth === 0) tf.dispose(kept.splice(0));
  }
}

/** Layers that propagate masks in Keras, but not in TensorFlow.js. */
const activationLayers = new Set(['LeakyReLU', 'ELU', 'ThresholdedReLU']);

/** The masks of a layer's outputs, if the layer declares that it supports masks. */
export function declaredMasks(layer: layers.Layer, inputs: Tensor[]): Masks {
  const inputMasks = inputs.map((input) => kerasMaskOf(input) ?? null);
  if (activationLayers.has(layer.getClassName())) return inputMasks;
  return layer.supportsMasking ? [layer.computeMask(inputs, inputMasks as Tensor[])].flat() : [];
}

/**
 * The masks of a layer's outputs, as in Keras. A layer's own `computeMask` decides. Without one, an output keeps the
 * mask that an inner layer has given it.
 */
export function outputMasks(layer: layers.Layer, inputs: Tensor[], outputs: Tensor[]): Masks {
  const inputMasks = inputs.map((input) => kerasMaskOf(input) ?? null);
  // TensorFlow.js fails to join a sequence that has a mask with one that has none.
  const masked = inputMasks.filter((mask) => mask !== null);
  if (masked.length > 0 && masked.length < inputs.length && joinsSteps(layer, inputs)) {
    const visible = ({ shape }: Tensor) => tf.ones(shape.slice(0, 2), 'bool');
    if (masked.every(({ rank }) => rank === 2))
      return [
        tf.concat(
          inputs.map((input) => kerasMaskOf(input) ?? visible(input)),
          1,
        ),
      ];
  }
  if (layer.computeMask !== layers.Layer.prototype.computeMask)
    return [layer.computeMask(inputs, inputMasks as Tensor[])].flat();
  const passed = layer.getClassName() === 'Softmax' ? inputMasks : declaredMasks(layer, inputs);
  return outputs.map((output, at) => kerasMaskOf(output) ?? passed[at]);
}

function joinsSteps(layer: layers.Layer, [x]: Tensor[]): boolean {
  if (layer.getClassName() !== 'Concatenate' || x === undefined || x.rank < 3) return false;
  return ((layer.getConfig()['axis'] as number) + x.rank) % x.rank === 1;
}

/** The base class of `add`, `multiply` and the other elementwise merge layers. */
export const mergePrototype = Object.getPrototypeOf(Object.getPrototypeOf(layers.add())) as layers.Layer;
export const { computeMask: stockMergeMask } = mergePrototype as { computeMask: layers.Layer['computeMask'] };

/** Replaces `computeMask` of the merge layers, because the original adds an extra axis and ignores some inputs. */
export function patchMergeMasks(): void {
  mergePrototype.computeMask = (_inputs, inputMasks) => {
    const given = [inputMasks].flat().filter((mask) => mask !== null && mask !== undefined);
    return given.length === 0 ? (null as never) : given.reduce((all, mask) => tf.logicalAnd(all, mask));
  };
}
