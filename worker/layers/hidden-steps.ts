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
  const connections = callers.flatMap(connectionsOf);
  const reached = new Set<Layer>([layer, ...callers]);
  // Iterating over a set also visits the elements that the loop adds.
  for (const source of reached) {
    for (const { to: next } of connections.filter(({ from }) => from === source)) {
      if (stepwiseClasses.has(next.getClassName())) reached.add(next);
      else if (!skipsHiddenSteps(next)) return true;
    }
  }
  return false;
}

/**
 * Lists which layer of a model feeds which. A layer's own `outboundNodes` also lead into other models, such as the one
 * that it was cut from, and an export does not have those.
 */
function connectionsOf(model: LayersModel): { from: Layer; to: Layer }[] {
  const connections: { from: Layer; to: Layer }[] = [];
  const symbols = new Set(model.outputs);
  for (const symbol of symbols) {
    if (model.inputs.includes(symbol)) continue;
    for (const input of symbol.inputs) {
      connections.push({ from: input.sourceLayer, to: symbol.sourceLayer });
      symbols.add(input);
    }
  }
  return connections;
}
