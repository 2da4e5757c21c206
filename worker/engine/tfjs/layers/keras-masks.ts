import { clone, dispose, keep, logicalAnd, Tensor } from '@tensorflow/tfjs-core';
import { LayersModel, layers } from '@tensorflow/tfjs-layers';

const masks = new WeakMap<Tensor, Tensor>();

/** The boolean Keras mask of a layer's output: false for padding. Its shape is a prefix of the output's shape. */
export function kerasMaskOf(output: Tensor): Tensor | undefined {
  const mask = masks.get(output);
  return mask?.isDisposed ? undefined : mask;
}

/**
 * Patches tf.layers to attach a mask to each layer's output, as Keras does. Without the patch, a layer receives only
 * the mask of its first input, or even an unrelated layer's mask. Masks are also lost at the boundaries of a model.
 */
export function trackKerasMasks(): void {
  const merge = Object.getPrototypeOf(Object.getPrototypeOf(layers.add())) as layers.Layer;
  // Replace `computeMask` of the merge layers, because the original adds an extra axis and ignores some inputs.
  merge.computeMask = (_inputs, inputMasks) => {
    const given = [inputMasks].flat().filter((mask) => mask !== null && mask !== undefined);
    return given.length === 0 ? (null as never) : given.reduce((all, mask) => logicalAnd(all, mask));
  };

  const prototype: { apply: layers.Layer['apply'] } = layers.Layer.prototype;
  const { apply } = prototype;
  let depth = 0;
  // A layer inside another layer runs in tf.tidy, which would dispose the inner layer's mask. So keep the masks of
  // inner layers until the outermost layer returns.
  const kept: Tensor[] = [];
  prototype.apply = function tracked(this: layers.Layer, given, options) {
    const inputs = [given].flat();
    if (!inputs.every((input) => input instanceof Tensor)) return apply.call(this, given, options);
    depth++;
    try {
      const result = apply.call(this, given, options);
      const outputs = [result].flat() as Tensor[];
      const outputMasks = this instanceof LayersModel ? outputs.map(kerasMaskOf) : propagate(this, inputs);
      outputs.forEach((output, at) => {
        const mask = outputMasks[at];
        masks.delete(output);
        if (!mask?.shape.every((size, axis) => size === output.shape[axis])) return;
        const copy = clone(mask);
        masks.set(output, copy);
        if (depth > 1) kept.push(keep(copy));
      });
      return result;
    } finally {
      if (--depth === 0) dispose(kept.splice(0));
    }
  };
}

/** Layers that propagate masks in Keras, but not in TensorFlow.js. */
const activationLayers = new Set(['LeakyReLU', 'ELU', 'ThresholdedReLU']);

function propagate(layer: layers.Layer, inputs: Tensor[]): (Tensor | null)[] {
  const inputMasks = inputs.map((input) => kerasMaskOf(input) ?? null);
  if (activationLayers.has(layer.getClassName())) return inputMasks;
  return layer.supportsMasking ? [layer.computeMask(inputs, inputMasks as Tensor[])].flat() : [];
}
