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

/** A model in the TensorFlow.js Layers format. */
export interface SavedModel {
  /** The `modelTopology` for tf.loadLayersModel. */
  topology: Readonly<Record<string, unknown>>;
  /** All weights in layer order, with their checkpoint names and their tf.layers names. */
  weights: readonly { name: string; layersName: string }[];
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
