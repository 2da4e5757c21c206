import { type LayersModel, type Tensor, tf, type Variable } from '../engine/tf.ts';
import { GraphError, missingOp } from '../errors/graph-error.ts';
import type { Recording } from './recording.ts';

const alternatives: Readonly<Record<string, string>> = {
  CategoryEncoding: 'it reads tensor data on the host; encode categories in data, or use embedding',
  RandomWidth: 'its output shape changes at every step; change the width of images in data',
  Resizing:
    'TensorFlow.js infers the wrong output shape; resize images in data, or use upSampling2d or a pooling layer',
};

const advice: Readonly<Record<string, string>> = {
  Softmax: 'write softmax({ axis: -1 }) for the last axis',
  SeparableConv2D: "write dataFormat: 'channelsLast', or useBias: false",
};

/** Throws a {@link GraphError} that lists all unsupported layers of the model, with alternatives. */
export function rejectUnsupportedLayers(model: LayersModel): void {
  const problems = leafLayers(model).flatMap((layer) => {
    const why = alternatives[layer.getClassName()];
    return why === undefined ? [] : [`${layer.name} cannot be trained: ${why}`];
  });
  if (problems.length > 0) throw new GraphError('unsupported', problems.join('; '));
}

/**
 * Throws {@link GraphError} if the program uses trainable weights that the model does not track, because they would
 * never be updated. Examples are a bare `tf.variable`, and the weights of a layer nested in a custom layer.
 */
export function rejectUntrackedWeights(recording: Recording): void {
  const { state } = tf.engine() as unknown as { state: { registeredVariables: Record<string, Variable> } };
  const unknown = Object.values(state.registeredVariables)
    .filter(({ trainable, dataId }) => trainable && recording.usesNonWeight(dataId))
    .map(({ name }) => name);
  if (unknown.length === 0) return;
  // An unnamed `tf.variable` gets a numeric name.
  const named = unknown.filter((name) => /\D/.test(name));
  if (named.length === 0) {
    throw new GraphError(
      'unsupported',
      'the program computes with a tf.variable, which would not be trained; make it a weight of a layer, with this.addWeight, or write tf.variable(…, false) if it is not to be trained',
    );
  }
  throw new GraphError(
    'unsupported',
    `the model does not track the weights ${named.join(', ')}, so they would not be trained; build the inner layer in the outer layer's build, and write this.trainableWeights = inner.trainableWeights. To freeze them, write inner.trainable = false`,
  );
}

/** Prefixes errors thrown inside a layer with the layer's name. */
export function addLayerNameToErrors(model: LayersModel): void {
  for (const layer of leafLayers(model)) {
    const call = layer.call.bind(layer);
    layer.call = (inputs, options) => {
      try {
        return requireSync(call(inputs, options));
      } catch (thrown) {
        const error = missingOp(thrown) ?? thrown;
        if (!(error instanceof Error) || error.message.startsWith('the layer ')) throw error;
        const what = advice[layer.getClassName()];
        const message = `the layer ${layer.name}: ${error.message}${what === undefined ? '' : `; ${what}`}`;
        throw new GraphError(error instanceof GraphError ? error.code : 'modelFailed', message, { cause: error });
      }
    };
  }
}

/** Throws {@link GraphError} if a layer returned a promise. */
function requireSync<T>(returned: T): T {
  if (!(returned instanceof Promise)) return returned;
  returned.catch(() => undefined); // it may reject later, because capture has no tensor data
  throw new GraphError('dataDependent', 'call returns a promise; compute with tf ops only, without async and await');
}

export function leafLayers(model: LayersModel): Layer[] {
  return model.layers.flatMap((layer) => {
    const inner = (layer as Partial<Pick<LayersModel, 'layers'>>).layers;
    return Array.isArray(inner) && inner.length > 0 ? leafLayers(layer as unknown as LayersModel) : [layer];
  });
}

export type Layer = LayersModel['layers'][number];

/** A weight of a layer, with the fields that tf.layers does not declare as public. */
export interface Weight {
  originalName: string;
  val: Variable;
  /** A constraint from `tf.constraints`, which is applied to the weight after each update. */
  constraint: { apply: (weight: Tensor) => Tensor } | null;
}

export const weightsOf = (layer: Layer) => layer.weights as unknown as Weight[];
