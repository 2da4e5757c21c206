import { LayersModel, layers } from '@tensorflow/tfjs-layers';

type Layer = layers.Layer;

/** The layers whose results do not depend on the values at hidden steps. */
const skipsHiddenSteps = (layer: Layer) =>
  layer instanceof layers.RNN || /^(Bidirectional|GlobalAveragePooling1D)$/.test(layer.getClassName());

/** The layers that compute each step on its own, or from visible steps only, and pass the mask on. */
const stepwiseClasses = new Set([
  'Activation',
  'Add',
  'BatchNormalization',
  'Dense',
  'Dropout',
  'LayerNormalization',
  'SpatialDropout1D',
  'TimeDistributed',
]);

/**
 * Whether the values that `layer` returns at hidden steps may reach a visible result, as they do through max pooling or
 * `flatten`. If in doubt, as inside a custom layer, the answer is yes.
 * @param callers the layers and models whose calls have led to this one
 */
export function areHiddenStepsRead(layer: Layer, callers: readonly Layer[]): boolean {
  if (!callers.every((caller) => caller instanceof LayersModel)) return true;
  const reached = new Set([layer, ...callers]);
  // Iterating over a set also visits the elements that the loop adds.
  for (const { outboundNodes } of reached) {
    for (const { outboundLayer: next } of outboundNodes) {
      if (stepwiseClasses.has(next.getClassName())) reached.add(next);
      else if (!skipsHiddenSteps(next)) return true;
    }
  }
  return false;
}
