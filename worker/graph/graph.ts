import type { ElementType } from '../engine/computation.ts';
import type { KernelCall } from '../engine/kernel-call.ts';
import type { DType } from '../engine/tensor.ts';
import type { Preprocessing } from '../program/pixels.ts';

/** Index into {@link Graph.values}. */
export type ValueId = number;

/** A tensor in the graph. If it is a view, `bytes` is 0 and `aliasOf` is the value that owns the buffer. */
export interface Value {
  id: ValueId;
  shape: readonly number[];
  dtype: DType;
  bytes: number;
  aliasOf?: ValueId;
  /** The element type in memory. It is set only in a segmented graph; see compile/segments. */
  storage?: ElementType;
}

/** Only whole segments have the roles `backward`, `update` and `copy`. A `copy` moves data to or from a collective. */
export type Role = 'forward' | 'inputGradient' | 'weightGradient' | 'backward' | 'update' | 'copy';

/** One kernel call. Its inputs and outputs are graph values. */
export interface Node extends KernelCall {
  id: number;
  /** The node's layer. Layers are numbered from 1, in the order in which the forward pass first uses them. */
  layer: number;
  role: Role;
  /** Set if the node computes a loss, a regularizer or a metric, or a gradient of these. Unset for the model. */
  isLoss?: boolean;
  /** The index of the node's chunk, if it is part of a chunked loss. See compile/rewrites/chunk-loss.ts. */
  chunk?: number;
}

/**
 * A weight or a gradient accumulator. The meaning of `localGradient` depends on `kind`:
 *
 * - `trained`: the gradient of the weight.
 * - `averaged`: the new value that the program assigns, such as a moving average. It is averaged across ranks.
 * - `accumulated`: the accumulator's new total on this rank. See accumulate.ts.
 */
export interface Variable {
  index: number;
  name: string;
  value: ValueId;
  shape: readonly number[];
  layer: number;
  kind: 'trained' | 'averaged' | 'accumulated';
  localGradient: ValueId;
  /** A graph that reassigns this variable after each update. */
  constraint?: Graph | undefined;
}

/** A tensor that is the same in every step. It is uploaded once. */
export interface Constant {
  value: ValueId;
  data: Float32Array | Int32Array | Uint8Array;
  /**
   * The weight's name, if the constant is a frozen weight. `data` then holds the initial values, which a resumed run
   * replaces from its checkpoint.
   */
  weight?: string;
}

/** A tensor other than a variable that outlives a step, and that the step's segments update in place. */
export type Resident = { value: ValueId } & (
  | { kind: 'slot'; variable: number; slot: number }
  /** A buffer on which collectives run. See `CommunicationBuffer.region`. */
  | { kind: 'gradients'; region?: number }
  /** Sums of gradients in a sharded step. Initially zero. */
  | { kind: 'accumulator' }
  /** The relative error with which this rank quantized its last gradients. Initially zero. */
  | { kind: 'roundingError' }
  /** This rank's index within a group of `size` ranks that are `stride` apart. */
  | { kind: 'groupRank'; size: number; stride: number }
  /**
   * The loss, which the host reads during the next step. It keeps one buffer, because allocating a new one would move
   * the next step's buffers, and XLA would have to update its CUDA graphs in every step.
   */
  | { kind: 'loss' }
  /** The squared global gradient norm that the last update used for clipping. It is negative before any update. */
  | { kind: 'squaredNorm' }
  /** Whether all losses so far were finite. */
  | { kind: 'lossIsFinite' }
);

/** A random tensor that is resampled at every step. See random-input.ts. */
export interface RandomInput {
  value: ValueId;
  distribution: { kind: 'uniform'; min: number; max: number } | { kind: 'normal'; mean: number; stddev: number };
  /** For activation checkpointing: the index of the random input whose numbers this input reproduces. */
  repeats?: number;
}

/** A tensor supplied by each batch: a model input, labels or sample weights. */
export interface Feed {
  part: 'x' | 'y' | 'sampleWeight';
  /** The key within that part of the batch, or the part's name if it is a single array. */
  name: string;
  /** The feed's position in y, if the batch may give y as a list. */
  index?: number;
  value: ValueId;
  /** Set for an image that is uploaded as uint8 and normalized by the graph. */
  preprocessing?: Preprocessing;
  /** Set for the class indices of a built-in loss. */
  labels?: { classes: number; ignoreIndex: number | undefined };
  /** Set if the feed holds probabilities: the labels of a sigmoid cross-entropy with no mask and no weights. */
  isProbability?: true;
  /** Set if the feed holds indices, such as token ids: the number of rows of the smallest table that they index. */
  numEmbeddings?: number;
}

/** A scalar that normalizes a loss term by its global count. See `normalizeLoss`. */
export interface LossScaleFeed extends Pick<Feed, 'name' | 'value'> {
  part: 'lossScale';
}

/** `[batchSize]`, 1 for a sample and 0 for padding. See loss/padding.ts. */
export interface SampleMaskFeed extends Pick<Feed, 'name' | 'value'> {
  part: 'sampleMask';
}

/**
 * A serializable training or inference step, with nodes in topological order. `loss` is a scalar and is unset for
 * inference. `outputs` are read back to the host.
 */
export interface Graph {
  values: readonly Value[];
  nodes: readonly Node[];
  variables: readonly Variable[];
  constants: readonly Constant[];
  residents?: readonly Resident[];
  randomInputs: readonly RandomInput[];
  /** Ordered x, y, sampleWeight, sampleMask, lossScale. */
  feeds: readonly (Feed | SampleMaskFeed | LossScaleFeed)[];
  loss?: ValueId;
  outputs: readonly ValueId[];
  /** Layers are numbered from 1 to layerCount. */
  layerCount: number;
  /** Set for a deep model with identical layers. See `withRepeats`. */
  repeats?: Repeats | undefined;
}

/** A group of `period` consecutive layers that repeats `count` times, like the layers of a transformer. */
export interface Repeats {
  firstLayer: number;
  period: number;
  count: number;
  /** The residual blocks in a period. A transformer layer has two: the attention and the MLP. */
  blocks: number;
}

/** The value that owns the buffer of `id`. */
export function rootOf(graph: Pick<Graph, 'values'>, id: ValueId): ValueId {
  return graph.values[id]?.aliasOf ?? id;
}

/** Whether the output of a node shares the buffer of its input. */
export function isView(graph: Pick<Graph, 'values'>, { outputs: [output = -1] }: Node): boolean {
  return rootOf(graph, output) !== output;
}

/** All values that a node reads, in input order. */
export function inputsOf(node: Pick<Node, 'inputs'>): ValueId[] {
  // This is the planner's hottest function, and the loop is several times faster than flat().
  const ids: ValueId[] = [];
  for (const name in node.inputs) {
    const input = node.inputs[name]!;
    if (typeof input === 'number') ids.push(input);
    else for (const id of input) ids.push(id);
  }
  return ids;
}

/** The feeds that the data loader supplies. */
export function batchFeeds(graph: Pick<Graph, 'feeds'>): Feed[] {
  return graph.feeds.filter((feed) => feed.part !== 'sampleMask' && feed.part !== 'lossScale');
}

/** The sources and all values that are computed from them. */
export function dependentsOf(nodes: readonly Node[], sources: readonly { value: ValueId }[]): Set<ValueId> {
  const reached = new Set(sources.map(({ value }) => value));
  for (const node of nodes) {
    if (inputsOf(node).some((id) => reached.has(id))) for (const id of node.outputs) reached.add(id);
  }
  return reached;
}
