import { type LayersModel, tf, type Variable } from '../engine/tf.ts';
import { GraphError, missingOp } from './graph-error.ts';
import type { Recording } from './recording.ts';

/** Layers that cannot be trained, by their class, and what to do instead. */
const instead: Readonly<Record<string, string>> = {
  CategoryEncoding: 'it reads its input before it computes; encode categories in data, or use embedding',
  RandomWidth: 'it gives every step other shapes; change the width of images in data',
  Resizing: 'TensorFlow.js gets the shape of its result wrong; resize images in data, or use upSampling2d or a pooling',
};

/** Advice for layers that fail with some settings, by their class. */
const advice: Readonly<Record<string, string>> = {
  Softmax: 'write softmax({ axis: -1 }) for the last axis',
  SeparableConv2D: "write dataFormat: 'channelsLast', or useBias: false",
};

/** Throws {@link GraphError} that names all layers of the model that cannot be trained, and says what to write instead. */
export function refuseLayers(model: LayersModel): void {
  const problems = leafLayers(model).flatMap((layer) => {
    const why = instead[layer.getClassName()];
    return why === undefined ? [] : [`${layer.name} cannot be trained: ${why}`];
  });
  if (problems.length > 0) throw new GraphError('unsupported', problems.join('; '));
}

/**
 * Throws {@link GraphError} if the program has computed with weights that the model does not know, since nobody would train them: those of
 * layers inside a layer of the program, or a `tf.variable`.
 */
export function refuseUnknownWeights(recording: Recording): void {
  const { state } = tf.engine() as unknown as { state: { registeredVariables: Record<string, Variable> } };
  const unknown = Object.values(state.registeredVariables)
    .filter(({ trainable, dataId }) => trainable && recording.hasOther(dataId))
    .map(({ name }) => name);
  if (unknown.length === 0) return;
  // A variable that the program has made itself has a number for a name.
  const named = unknown.filter((name) => /\D/.test(name));
  if (named.length === 0) {
    throw new GraphError(
      'unsupported',
      'the program computes with a tf.variable, which would not be trained; make it a weight of a layer, with this.addWeight, or write tf.variable(…, false) if it is not to be trained',
    );
  }
  throw new GraphError(
    'unsupported',
    `the model does not know the weights ${named.join(', ')}, so they would not be trained; a layer that has an inner layer builds it in build, and writes this.trainableWeights = inner.trainableWeights. If they are not to be trained, write inner.trainable = false`,
  );
}

/** Makes errors that are thrown in a layer name the layer. */
export function nameFailures(model: LayersModel): void {
  for (const layer of leafLayers(model)) {
    const call = layer.call.bind(layer);
    layer.call = (inputs, options) => {
      try {
        return atOnce(call(inputs, options));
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

/** What a layer has returned. Throws {@link GraphError} if that is a promise. */
function atOnce<T>(returned: T): T {
  if (!(returned instanceof Promise)) return returned;
  returned.catch(() => undefined); // it may fail later, since there is no data
  throw new GraphError('dataDependent', 'call returns a promise; compute with tf ops only, without async and await');
}

/** All layers, with those inside of nested models in place of the nested models. */
export function leafLayers(model: LayersModel): Layer[] {
  return model.layers.flatMap((layer) => {
    const inner = (layer as Partial<Pick<LayersModel, 'layers'>>).layers;
    return Array.isArray(inner) && inner.length > 0 ? leafLayers(layer as unknown as LayersModel) : [layer];
  });
}

export type Layer = LayersModel['layers'][number];
