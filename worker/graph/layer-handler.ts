import { type Tensor, tf } from '../engine/tf.ts';
import { activityRegularizerOf } from '../engine/tfjs/patched-layers.ts';
import { GraphError, missingOp } from '../errors/graph-error.ts';
import type { Call, Tensors } from '../layers/call.ts';
import type { CallHandler } from '../layers/layer-calls.ts';
import type { LayerTree } from '../layers/layer-tree.ts';
import { isNormalization } from '../layers/normalization-call.ts';
import { callWithGelu } from './gradients/gelu.ts';
import { fasterNormalization } from './gradients/normalization.ts';
import type { Layer } from './layers.ts';

const advice: Readonly<Record<string, string>> = {
  Softmax: 'write softmax({ axis: -1 }) for the last axis',
  SeparableConv2D: "write dataFormat: 'channelsLast', or useBias: false",
};

/** What a trace does around each call of a layer: it adds the layer's penalty, and names the layer in errors. */
export function layerHandler({ nodes }: LayerTree): CallHandler {
  const paths = new Map(nodes.map(({ layer, path }) => [layer, path]));
  return (call, next) => {
    const { layer } = call;
    if (layer instanceof tf.LayersModel) return next(call.inputs, call.options);
    try {
      forgetDropoutMasks(layer);
      const outputs = requireSync(next(call.inputs, call.options));
      addActivityPenalty(layer, outputs);
      return outputs;
    } catch (thrown) {
      const error = missingOp(thrown) ?? thrown;
      if (!(error instanceof Error) || error.message.startsWith('the layer ')) throw error;
      const what = advice[layer.getClassName()];
      const message = `the layer ${paths.get(layer) ?? layer.name}: ${error.message}${what ? `; ${what}` : ''}`;
      throw new GraphError(error instanceof GraphError ? error.code : 'modelFailed', message, { cause: error });
    }
  };
}

/** The kernels that a trace uses in place of those of TensorFlow.js. */
export function fasterCall(layer: Layer, stock: Call): Call {
  if (isNormalization(layer)) return fasterNormalization(layer, stock);
  return (inputs, options) => callWithGelu({ layer, inputs, options }, stock);
}

interface Cell {
  cells?: Cell[];
  dropoutMask?: unknown;
  recurrentDropoutMask?: unknown;
}

/** A cell keeps its dropout masks for all steps of a sequence. `tf.layers.rnn` would keep them for later calls too. */
function forgetDropoutMasks(layer: Layer): void {
  if (!(layer instanceof tf.layers.RNN)) return;
  const cell = layer.cell as Cell;
  for (const each of cell.cells ?? [cell]) Object.assign(each, { dropoutMask: null, recurrentDropoutMask: null });
}

/** As in Keras, the penalty is divided by the number of samples. */
function addActivityPenalty(layer: Layer, outputs: Tensors): void {
  const regularizer = activityRegularizerOf(layer);
  if (regularizer === undefined) return;
  for (const output of [outputs].flat() as Tensor[])
    layer.addLoss(() => tf.div(regularizer.apply(output), output.shape[0] ?? 1));
}

/** Throws {@link GraphError} if a layer returned a promise. */
function requireSync<T>(returned: T): T {
  if (!(returned instanceof Promise)) return returned;
  returned.catch(() => undefined); // it may reject later, because capture has no tensor data
  throw new GraphError('dataDependent', 'call returns a promise; compute with tf ops only, without async and await');
}
