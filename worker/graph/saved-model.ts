import type { Floats } from '../engine/tensor.ts';
import type { Preprocessing } from '../program/pixels.ts';
import type { PretrainedInfo } from '../program/pretrained.ts';

/** One of `count` equal parts of a flattened tensor. The last parts may be shorter or empty. */
export interface Shard {
  index: number;
  count: number;
}

export interface TensorSpec {
  name: string;
  /** The shape of the whole tensor, even if only a shard is held. */
  shape: readonly number[];
  /** Set if only one shard of the tensor is held. See checkpoint/shards.ts. */
  shard?: Shard | undefined;
}

/** A float32 tensor of the training state: a variable, or optimizer state with the name `<variable>/<slot>`. */
export interface StateTensor extends TensorSpec {
  data: Float32Array;
}

/** A weight in host memory, to be uploaded to the device. Unlike a {@link StateTensor}, it may be in bfloat16. */
export interface HostTensor extends TensorSpec {
  data: Floats;
}

/** The version of the rule that names weights. Files of format 1 do not state it. See `formerNames`. */
export const weightNaming = 2;

/** What the program's model asks of the files that its weights are read from. All entries are names of weights. */
export interface LoadingRules {
  /**
   * The weights that a checkpoint of format 1 may store differently, each with its name there. The name is empty if
   * such a checkpoint lacks the weight.
   */
  formerNames: Readonly<Record<string, string>>;
  /** See `givenNames` in weight-names.ts. */
  givenNames: Readonly<Record<string, string>>;
  /**
   * The random weights that `initialWeights` must have if they are frozen, because training cannot make up for them.
   */
  required: readonly string[];
  /** The weights of the recurrent layers that use `hardSigmoid` only because it is the default. */
  withDefaultGates: readonly string[];
}

/** A model in the TensorFlow.js Layers format. */
export interface SavedModel {
  /** The `modelTopology` for tf.loadLayersModel. */
  topology: Readonly<Record<string, unknown>>;
  /** All weights in layer order, with their checkpoint names and their tf.layers names. */
  weights: readonly { name: string; layersName: string }[];
  weightNaming?: typeof weightNaming | undefined;
  /** Only the model of a running program has this. No file stores it. */
  loading?: LoadingRules | undefined;
  metadata?: ModelMetadata | undefined;
  pretrained?: PretrainedInfo | undefined;
}

/** What inference needs to know about the training data. */
export interface ModelMetadata {
  /** Class names by label. */
  classes?: readonly string[];
  dataset?: Readonly<Record<string, unknown>>;
  /** The preprocessing of each image input, keyed as in the batch's `x`. If `x` is a single array, the key is `x`. */
  preprocessing?: Readonly<Record<string, Preprocessing>>;
}
