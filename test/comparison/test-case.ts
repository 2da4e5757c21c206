import type { LayersModel, Tensor, Tf } from '../../worker/engine/tf.ts';
import type { LossName, LossOptions, OptimizerOptions } from '../../worker/program/define.ts';

/** Serializable form of `tf.layers[kind](config)`. Layers nested in `config` use the same form. */
export interface LayerSpec {
  kind: string;
  config: Readonly<Record<string, unknown>>;
  /** For merge layers: the layers on each input branch. An empty branch is the identity. */
  branches?: readonly (readonly LayerSpec[])[];
}

/** A serializable training setup, so that it can be printed, replayed and shrunk. */
export interface TestCase {
  /** Seeds the initial weights and the batches. */
  seed: number;
  /** Samples per pass. */
  batchSize: number;
  /** Passes per step. Defaults to 1. */
  microBatches?: number | undefined;
  /** Shape of a sample. */
  input: readonly number[];
  /** If set, the inputs are integers below this bound instead of floats. */
  indicesBelow?: number;
  layers: readonly LayerSpec[];
  /** `custom` stands for a user-defined loss function. */
  loss: LossName | 'custom';
  lossSettings?: Omit<LossOptions, 'fn'>;
  /** Whether batches have sample weights. */
  isWeighted?: boolean;
  /** A second output head with its own loss. It shares the input of the last layer. */
  second?: { layer: LayerSpec; loss: LossName; weight: number };
  optimizer: OptimizerOptions;
  /** See BuildRequest. */
  recycling: boolean;
  singleRank: boolean;
}

type Symbolic = ReturnType<Tf['input']>;
type Layer = { apply: (value: Symbolic | Symbolic[]) => Symbolic };

export function modelOf(tf: Tf, { input, indicesBelow, layers, second }: TestCase): LayersModel {
  const first = tf.input({ shape: [...input], dtype: indicesBelow === undefined ? 'float32' : 'int32' });
  if (second === undefined) return tf.model({ inputs: first, outputs: applied(tf, layers, first) });
  const trunk = applied(tf, layers.slice(0, -1), first);
  const named = (layer: LayerSpec, name: string) => ({ ...layer, config: { ...layer.config, name } });
  const main = applied(tf, [named(layers.at(-1) as LayerSpec, 'main')], trunk);
  return tf.model({ inputs: first, outputs: [main, applied(tf, [named(second.layer, 'second')], trunk)] });
}

/** Returns the test case with the second output as its only output. */
export function secondOf({ second, ...others }: TestCase): TestCase | undefined {
  if (second === undefined) return undefined;
  return { ...others, loss: second.loss, layers: [...others.layers.slice(0, -1), second.layer] };
}

/** Shape of a sample after `layers`, or undefined if TensorFlow.js rejects them. */
export function shapeAfter(tf: Tf, input: readonly number[], layers: readonly LayerSpec[]): number[] | undefined {
  try {
    const first = tf.input({ shape: [...input] });
    const model = tf.model({ inputs: first, outputs: applied(tf, layers, first) });
    const shape = model.outputs[0]?.shape.slice(1) as number[];
    model.dispose();
    return shape;
  } catch {
    return undefined;
  }
}

function applied(tf: Tf, layers: readonly LayerSpec[], first: Symbolic): Symbolic {
  return layers.reduce((value, testCase) => {
    const sides = testCase.branches?.map((branch) => applied(tf, branch, value));
    return layerOf(tf, testCase).apply(sides ?? value);
  }, first);
}

function layerOf(tf: Tf, { kind, config }: LayerSpec): Layer {
  const make = (tf.layers as unknown as Record<string, (config: object) => Layer>)[kind];
  if (make === undefined) throw new RangeError(`tf.layers has no ${kind}`);
  const isDescribed = (value: unknown): value is LayerSpec =>
    typeof value === 'object' && value !== null && 'kind' in value;
  const instantiate = (value: unknown): unknown => {
    if (Array.isArray(value) && value.some(isDescribed)) return value.map(instantiate);
    return isDescribed(value) ? layerOf(tf, value) : value;
  };
  // Clone the config, because TensorFlow.js mutates it.
  return make(
    Object.fromEntries(Object.entries(structuredClone(config)).map(([name, value]) => [name, instantiate(value)])),
  );
}

/** Layers that only rearrange or copy elements. */
const moving = new Set(['concatenate', 'cropping2D', 'flatten', 'permute', 'repeatVector', 'reshape', 'upSampling2d']);

/** The model's final activation, ignoring trailing layers that only rearrange elements. */
export function finalActivation(layers: readonly LayerSpec[]): unknown {
  const last = layers.at(-1);
  if (last === undefined) return undefined;
  const { kind, config, branches } = last;
  if (moving.has(kind)) {
    const before = layers.slice(0, -1);
    const outputActivations = (branches ?? [[]]).map((branch) => finalActivation([...before, ...branch]));
    return outputActivations.every((outputActivation) => outputActivation === outputActivations[0])
      ? outputActivations[0]
      : undefined;
  }
  if (kind === 'softmax') return kind;
  const inner = config['layer'] ?? config['cell'];
  return inner === undefined ? config['activation'] : finalActivation([inner as LayerSpec]);
}

/** Mean of log cosh(prediction − y). It is smooth, so rounding cannot flip the gradient. */
export function customLoss(tf: Tf, y: Tensor, prediction: Tensor, weight?: Tensor): Tensor {
  const off = tf.sub(prediction, y);
  const losses = tf.reshape(tf.sub(tf.add(off, tf.softplus(tf.mul(off, -2))), Math.log(2)), [y.shape[0] ?? 0, -1]);
  return tf.mean(weight === undefined ? losses : tf.mul(losses, tf.expandDims(weight, -1)));
}
