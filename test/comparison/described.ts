import type { LayersModel, Tensor, Tf } from '../../worker/engine/tf.ts';
import type { LossName, LossOptions, OptimizerOptions } from '../../worker/program/define.ts';

/** A layer as data: `tf.layers[kind](config)`. Layers inside its config are described in the same way. */
export interface DescribedLayer {
  kind: string;
  config: Readonly<Record<string, unknown>>;
  /** For a layer that merges: what is done to the value on each way to it, nothing where the list is empty. */
  ways?: readonly (readonly DescribedLayer[])[];
}

/** A training as data, so that it can be printed, read again and made smaller. */
export interface Described {
  /** Decides the weights at the start and the batches. */
  seed: number;
  batchSize: number;
  /** Shape of a sample. */
  input: readonly number[];
  /** The samples are whole numbers below this, not floats. */
  indicesBelow?: number;
  layers: readonly DescribedLayer[];
  /** `own` stands for losses that a program writes itself. */
  loss: LossName | 'own';
  lossSettings?: Omit<LossOptions, 'fn'>;
  /** The samples have weights. */
  isWeighted?: boolean;
  /** Another output, of what the last layer gets, with a loss of its own. */
  second?: { layer: DescribedLayer; loss: LossName; weight: number };
  optimizer: OptimizerOptions;
  /** As BuildRequest has them. */
  recycling: boolean;
  alone: boolean;
}

type Symbolic = ReturnType<Tf['input']>;
type Layer = { apply: (value: Symbolic | Symbolic[]) => Symbolic };

export function modelOf(tf: Tf, { input, indicesBelow, layers, second }: Described): LayersModel {
  const first = tf.input({ shape: [...input], dtype: indicesBelow === undefined ? 'float32' : 'int32' });
  if (second === undefined) return tf.model({ inputs: first, outputs: applied(tf, layers, first) });
  const trunk = applied(tf, layers.slice(0, -1), first);
  const named = (layer: DescribedLayer, name: string) => ({ ...layer, config: { ...layer.config, name } });
  const main = applied(tf, [named(layers.at(-1) as DescribedLayer, 'main')], trunk);
  return tf.model({ inputs: first, outputs: [main, applied(tf, [named(second.layer, 'second')], trunk)] });
}

/** The second output as if it were the only one. */
export function secondOf({ second, ...others }: Described): Described | undefined {
  if (second === undefined) return undefined;
  return { ...others, loss: second.loss, layers: [...others.layers.slice(0, -1), second.layer] };
}

/** Shape of a sample after `layers`; undefined where TensorFlow.js refuses them. */
export function shapeAfter(tf: Tf, input: readonly number[], layers: readonly DescribedLayer[]): number[] | undefined {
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

function applied(tf: Tf, layers: readonly DescribedLayer[], first: Symbolic): Symbolic {
  return layers.reduce((value, described) => {
    const sides = described.ways?.map((way) => applied(tf, way, value));
    return layerOf(tf, described).apply(sides ?? value);
  }, first);
}

function layerOf(tf: Tf, { kind, config }: DescribedLayer): Layer {
  const make = (tf.layers as unknown as Record<string, (config: object) => Layer>)[kind];
  if (make === undefined) throw new RangeError(`tf.layers has no ${kind}`);
  const isDescribed = (value: unknown): value is DescribedLayer =>
    typeof value === 'object' && value !== null && 'kind' in value;
  const made = (value: unknown): unknown => {
    if (Array.isArray(value) && value.some(isDescribed)) return value.map(made);
    return isDescribed(value) ? layerOf(tf, value) : value;
  };
  // A copy: TensorFlow.js writes into configs.
  return make(Object.fromEntries(Object.entries(structuredClone(config)).map(([name, value]) => [name, made(value)])));
}

/** Layers that put their input's elements in other places and change none. */
const moving = new Set(['concatenate', 'cropping2D', 'flatten', 'permute', 'repeatVector', 'reshape', 'upSampling2d']);

/** Activation through which the model's output came last, where only changes of shape follow. */
export function closingActivation(layers: readonly DescribedLayer[]): unknown {
  const last = layers.at(-1);
  if (last === undefined) return undefined;
  const { kind, config, ways } = last;
  if (moving.has(kind)) {
    const before = layers.slice(0, -1);
    const closings = (ways ?? [[]]).map((way) => closingActivation([...before, ...way]));
    return closings.every((closing) => closing === closings[0]) ? closings[0] : undefined;
  }
  if (kind === 'softmax') return kind;
  const inner = config['layer'] ?? config['cell'];
  return inner === undefined ? config['activation'] : closingActivation([inner as DescribedLayer]);
}

/** A loss of the program's own, the mean of log cosh (prediction − y): without an edge, at which rounding would decide. */
export function ownLoss(tf: Tf, y: Tensor, prediction: Tensor, weight?: Tensor): Tensor {
  const off = tf.sub(prediction, y);
  const losses = tf.reshape(tf.sub(tf.add(off, tf.softplus(tf.mul(off, -2))), Math.log(2)), [y.shape[0] ?? 0, -1]);
  return tf.mean(weight === undefined ? losses : tf.mul(losses, tf.expandDims(weight, -1)));
}
