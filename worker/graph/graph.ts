import type { Format } from '../engine/formats.ts';
import type { KernelCall } from '../engine/kernel-call.ts';
import type { DType } from '../engine/tensor.ts';

/** Index into {@link Graph.values}. */
export type ValueId = number;

/**
 * A tensor of a step. If it shares the buffer of another value, `aliasOf` is that value, which has no `aliasOf` itself, and `bytes` is 0.
 */
export interface Value {
  id: ValueId;
  shape: readonly number[];
  dtype: DType;
  bytes: number;
  aliasOf?: ValueId;
}

export type Role = 'forward' | 'inputGradient' | 'weightGradient';

/** One kernel call of a step. Its tensors are values of the graph. */
export interface Node extends KernelCall {
  id: number;
  /**
   * Number of the layer, from 1 in the order in which the forward pass first uses their variables. So gradients of low numbers are needed
   * first in the next step.
   */
  layer: number;
  role: Role;
}

/**
 * A weight, or a sum of gradients. What a step contributes to it depends on `kind`:
 *
 * - `trained`: the gradient of the weight.
 * - `averaged`: the new value of the weight, which the program itself computes, such as a moving average. It is averaged over the ranks.
 * - `accumulated`: no weight, but a sum of gradients of this rank, see accumulate.ts. The local gradient is the new sum.
 */
export interface Variable {
  index: number;
  name: string;
  value: ValueId;
  /** The logical shape. That of `value` is in the order in which the variable is stored. */
  shape: readonly number[];
  layer: number;
  kind: 'trained' | 'averaged' | 'accumulated';
  localGradient: ValueId;
  /** Order of value and local gradient in memory. Absent: plain. */
  stored?: Format;
  /** Computes the variable's new value after each update, see constraint.ts. It is a graph that assigns the variable of the same index. */
  constraint?: Graph;
}

/** A tensor that is the same in every step. It is uploaded once. */
export interface Constant {
  value: ValueId;
  data: Float32Array | Int32Array | Uint8Array;
  /**
   * Set if the constant is a weight that is not trained. Then `data` has the initial values, and a training that resumes takes those of its
   * checkpoint.
   */
  weight?: string;
  /** Order of `data` in memory. Absent: plain. */
  stored?: Format;
}

/** A tensor of random numbers, which the host draws anew in each step. See draw.ts. */
export interface Draw {
  value: ValueId;
  distribution: { kind: 'uniform'; min: number; max: number } | { kind: 'normal'; mean: number; stddev: number };
}

/** A tensor that comes with each batch: an input of the model, labels for the loss, or the weights of the samples. */
export interface Feed {
  part: 'x' | 'y' | 'sampleWeight';
  /** Its key in that part of the batch. If the part is a single array, the name of the part. */
  name: string;
  value: ValueId;
}

/**
 * A training step as data. The nodes are in the order in which they can run. `loss` is a scalar, and graphs for inference have none.
 * `outputs` are the model's predictions.
 */
export interface Graph {
  values: readonly Value[];
  nodes: readonly Node[];
  variables: readonly Variable[];
  constants: readonly Constant[];
  draws: readonly Draw[];
  /** First x, then y, then weight. */
  feeds: readonly Feed[];
  loss?: ValueId;
  outputs: readonly ValueId[];
  /** Layers have the numbers 1 to layerCount. */
  layerCount: number;
}

/** The value that owns the buffer of `id`. */
export function rootOf(graph: Pick<Graph, 'values'>, id: ValueId): ValueId {
  return graph.values[id]?.aliasOf ?? id;
}

/** All values that a node reads, in input order. */
export function inputsOf(node: Node): ValueId[] {
  return Object.values(node.inputs).flatMap((input) => (typeof input === 'number' ? [input] : [...input]));
}
