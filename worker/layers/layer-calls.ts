import * as tf from '@tensorflow/tfjs-core';
import { LayersModel, layers } from '@tensorflow/tfjs-layers';
import type { Call, CallOptions, LayerCall, Tensors } from './call.ts';
import { areHiddenStepsRead } from './hidden-steps.ts';
import {
  attachingMasks,
  broadcastable,
  declaredMasks,
  fits,
  kerasMaskOf,
  outputMasks,
  withMask,
} from './keras-masks.ts';
import { noteInnerLayer, wrappedBy } from './layer-tree.ts';
import { callNormalization, isNormalization } from './normalization-call.ts';
import { runModel } from './run-model.ts';

/*
 * The one place that wraps a layer's `call`. A hooked layer gets options of its own, as in Keras: the mask of its input
 * and the `training` of its caller, unless the caller passes other values. It is not enough to wrap `apply`, because
 * wrappers and recurrent layers use `call` directly.
 *
 * A layer without the hook gets the options of TensorFlow.js. A saved model that is no HayateModel relies on that.
 */

type Tensor = tf.Tensor;
type Layer = layers.Layer;

/** Runs in place of every layer's `call` while a model is traced. `next` is the layer's own computation. */
export type CallHandler = (call: LayerCall, next: Call) => Tensors;

export interface Tracer {
  handle: CallHandler;
  /** Returns a version of a layer's own `call` with faster kernels, or `stock` itself. */
  faster?: (layer: Layer, stock: Call) => Call;
  /** The layers that the tree has as frozen. A Sequential calls the layers of its first model without that model. */
  frozen?: ReadonlySet<Layer>;
  /** Whether layers get the options of plain TensorFlow.js, and not those of Keras. */
  isPlain?: boolean;
}

/** A call that has not returned yet. */
interface Frame {
  layer: Layer;
  training: boolean;
  mask: Tensor | undefined;
  isFrozen: boolean;
}

const hooked = new WeakSet<Layer>();
const frames: Frame[] = [];
let tracer: Tracer | undefined;

const isFrozenItself = (layer: Layer) => !layer.trainable || tracer?.frozen?.has(layer) === true;
const isRunning = () => tracer !== undefined || frames.length > 0;

/** Runs `body`, and passes the calls of all layers to `given`. */
export function withTracer<T>(given: Tracer, body: () => T): T {
  const before = tracer;
  tracer = given;
  try {
    return body();
  } finally {
    tracer = before;
  }
}

/** Wraps the layer's `call`, unless it is wrapped already. */
export function hookLayer(layer: Layer): void {
  if (hooked.has(layer)) return;
  hooked.add(layer);
  const stock: Call = layer.call.bind(layer);
  layer.call = (inputs, options: CallOptions | undefined) => {
    const own = tracer?.faster?.(layer, stock) ?? stock;
    if (!tracer?.isPlain) return callAsKeras(layer, own, inputs, options ?? {});
    // Plain TensorFlow.js cannot run some normalizations at all. `needsReshaping` knows those.
    const next = isNormalization(layer) ? computationOf(layer, own, isFrozenItself(layer)) : own;
    return tracer.handle({ layer, inputs, options: options as CallOptions }, next);
  };
}

function callAsKeras(layer: Layer, stock: Call, given: Tensors, { mask: givenMask, ...others }: CallOptions): Tensors {
  const caller = frames.at(-1);
  const [first, ...rest] = [given].flat() as [Tensor, ...Tensor[]];
  // Without a caller, the options come from the executor of TensorFlow.js, and may hold another layer's mask.
  const { x, mask } = maskedInput(first, isRunning() ? givenMask : undefined, caller);
  const list = [x, ...rest];
  const inputs = Array.isArray(given) ? list : x;
  const training = others.training ?? caller?.training ?? false;
  const options = { ...others, training, ...(mask && { mask }) };
  const isFrozen = caller?.isFrozen === true || isFrozenItself(layer);
  const next = computationOf(layer, stock, isFrozen);
  const run = () => {
    frames.push({ layer, training, mask: kerasMaskOf(x), isFrozen });
    try {
      const result = tracer ? tracer.handle({ layer, inputs, options }, next) : next(inputs, options);
      // A layer may return its input, whose mask must stay as it is for other layers.
      const distinct = (output: Tensor) => (list.includes(output) ? withMask(output, kerasMaskOf(output)) : output);
      return Array.isArray(result) ? result.map(distinct) : distinct(result);
    } finally {
      frames.pop();
    }
  };
  return attachingMasks(run, (outputs) =>
    layer instanceof LayersModel ? outputs.map(kerasMaskOf) : outputMasks(layer, list, outputs),
  );
}

/** Chooses between the mask of a layer's input and the mask that its caller has passed. `null` means no mask. */
function maskedInput(x: Tensor, given: CallOptions['mask'], caller: Frame | undefined) {
  const own = kerasMaskOf(x);
  if (given === undefined || given === own) return { x, mask: own };
  if (given === null) return { x: withMask(x, undefined), mask: undefined };
  if (given instanceof tf.Tensor && fits(given, x)) return { x: withMask(x, given), mask: given };
  // A custom layer that hands on all of its options also hands on its mask, even after it has changed the shape.
  return { x, mask: given === caller?.mask ? own : given };
}

/**
 * Returns the layer's `call`, with the changes that make it compute what Keras does.
 * @param isFrozen whether the layer or a caller has `trainable: false`. A normalization then keeps its statistics.
 */
function computationOf(layer: Layer, stock: Call, isFrozen: boolean): Call {
  if (layer instanceof LayersModel) return (inputs) => runModel(layer, [inputs].flat());
  if (isNormalization(layer))
    return (inputs, options) => callNormalization({ layer, inputs, options: isFrozen ? {} : options }, stock);
  const masked = maskedCalls[layer.getClassName()];
  if (masked === undefined) return stock;
  return (inputs, { mask, ...options }) => {
    if (!(mask instanceof tf.Tensor)) return stock(inputs, options);
    return masked({ layer, inputs, x: [inputs].flat()[0] as Tensor, mask, options, stock });
  };
}

type MaskedCall = (call: {
  layer: Layer;
  inputs: Tensors;
  x: Tensor;
  mask: Tensor;
  options: CallOptions;
  stock: Call;
}) => Tensors;

const maskedCalls: Readonly<Record<string, MaskedCall>> = {
  // At a hidden step, Keras returns zeros, and TensorFlow.js repeats the last output. If no layer reads those steps,
  // they stay as they are, so that the export still loads in plain TensorFlow.js.
  Bidirectional({ layer, inputs, x, mask, options, stock }) {
    const outputs = stock(inputs, { ...options, mask });
    const callers = frames.slice(0, -1).map((frame) => frame.layer);
    if (!areHiddenStepsRead(layer, callers)) return outputs;
    const zeroed = (output: Tensor) =>
      output.rank === x.rank ? tf.mul(output, broadcastable(tf.cast(mask, 'float32'), output)) : output;
    return Array.isArray(outputs) ? outputs.map(zeroed) : zeroed(outputs);
  },
  GlobalAveragePooling1D: ({ x, mask }) =>
    tf.tidy(() => {
      const counted = broadcastable(tf.cast(mask, 'float32'), x);
      // A row of only padding pools to 0.
      return tf.div(tf.sum(tf.mul(x, counted), 1), tf.maximum(tf.sum(counted, 1), 1));
    }),
  Softmax({ layer, x, mask, options, stock }) {
    if (!fits(mask, x)) return stock(x, { ...options, mask });
    const axes = [layer.getConfig()['axis'] as number | number[]].flat().map((axis) => (axis + x.rank) % x.rank);
    const isOverPositions = axes.some((axis) => axis < mask.rank);
    return stock(x, isOverPositions ? { ...options, mask: broadcastable(mask, x) } : options);
  },
  TimeDistributed({ layer, x, mask, options, stock }) {
    if (mask.rank <= 2) return stock(x, options);
    // Each step is a sequence with a mask of its own, like a sentence of a document.
    const stepMasks = tf.unstack(mask, 1);
    const steps = tf.unstack(x, 1).map((step, at) => {
      return [wrappedBy(layer).call(withMask(step, stepMasks[at]), options)].flat()[0] as Tensor;
    });
    const keepsMask = steps.every((step) => kerasMaskOf(step) !== undefined);
    return withMask(tf.stack(steps, 1), keepsMask ? mask : tf.any(tf.reshape(mask, [...x.shape.slice(0, 2), -1]), 2));
  },
};

/** The members of TensorFlow.js's classes that are patched. Some of them are not public. */
interface Patched {
  apply: Layer['apply'];
  predictLoop: (this: LayersModel, inputs: Tensors, batchSize?: number) => Tensors;
}

/** Patches tf.layers, so that masks stay with their tensors and the hook reaches layers that only a call reveals. */
export function patchLayerCalls(): void {
  const prototype = layers.Layer.prototype as unknown as Patched;
  const { apply } = prototype;
  const wiring: Layer[] = [];
  const noteInside = (layer: Layer) => wiring.length > 0 && noteInnerLayer(wiring.at(-1) as Layer, layer);

  // `build` is called directly and is overridden by each class, but it ends with setting `built`.
  Object.defineProperty(prototype, 'built', {
    ...Object.getOwnPropertyDescriptor(prototype, 'built'),
    set(this: Layer, isBuilt: boolean) {
      noteInside(this);
      Object.assign(this, { _built: isBuilt });
    },
  });

  prototype.apply = function tracked(this: Layer, given, options) {
    const inputs = [given].flat();
    const run = () => apply.call(this, given, options) as Tensors;
    if (!inputs.every((input) => input instanceof tf.Tensor)) {
      noteInside(this);
      wiring.push(this);
      try {
        return run();
      } finally {
        wiring.pop();
      }
    }
    if (isRunning()) hookLayer(this);
    if (hooked.has(this) && !tracer?.isPlain) return run();
    return attachingMasks(run, (outputs) =>
      this instanceof LayersModel ? outputs.map(kerasMaskOf) : declaredMasks(this, inputs),
    );
  };

  // `predict` starts the executor itself, and never uses the model's `call`.
  const models = LayersModel.prototype as unknown as Patched;
  const { predictLoop } = models;
  models.predictLoop = function tracked(given, batchSize = 32) {
    const followsKeras = isRunning() || this.layers.some((layer) => hooked.has(layer));
    if (!followsKeras || tracer?.isPlain) return predictLoop.call(this, given, batchSize);
    return tf.tidy(() => predictInBatches(this, [given].flat(), batchSize));
  };
}

function predictInBatches(model: LayersModel, inputs: Tensor[], batchSize: number): Tensors {
  hookLayer(model);
  const samples = inputs[0]!.shape[0];
  const batches = Array.from({ length: Math.ceil(samples / batchSize) }, (_, batch) => {
    const first = batch * batchSize;
    const slice = (input: Tensor) => tf.slice(input, first, Math.min(batchSize, samples - first));
    return tf.tidy(() => model.call(inputs.map(slice), { training: false }) as Tensor[]);
  });
  const outputs = model.outputs.map((_, at) => tf.concat(batches.map((batch) => batch[at] as Tensor)));
  return outputs.length === 1 ? (outputs[0] as Tensor) : outputs;
}
