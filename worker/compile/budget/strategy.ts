import type { ShardingKind } from '@hayate/crds/memory.ts';

/** Settings that make a training step use less memory but more time. They affect only rounding and dropout masks. */
export interface Strategy {
  /** The level of activation checkpointing (also called gradient checkpointing). See recomputation/select.ts. */
  recomputation: number;
  /**
   * The number of segments (separately compiled parts) in the forward pass. Activations are recomputed for one segment
   * at a time, so more segments can save memory.
   */
  forwardSegments: number;
  lossChunks: number;
  /** The number of chunks of rows in which norms, projections and MLPs run. See chunks/chunk-rows.ts. */
  rowChunks: number;
  /** The largest number of groups of heads in which attention runs. See chunks/split-attention.ts. */
  headGroups: number;
  /** The number of blocks of queries in which the attention of packed rows runs. */
  queryBlocks: number;
  /** The level of recomputation across segments, from 0 for none to 1 for the least memory. See segments/replays.ts. */
  replay: number;
  /** The number of forward and backward passes in a step. Their gradients are accumulated. */
  microBatches: number;
  sharding: ShardingKind;
  /** The fraction of segments that free their weights after the forward pass, like FSDP's `reshard_after_forward`. */
  regathered: number;
  /**
   * The fraction of segments that keep a second, transposed copy of their FP8 weights. The others transpose them in
   * every backward pass. 0 without FP8.
   */
  transposedCopies: number;
}

/** The fields of a strategy that also apply to a forward pass alone, such as validation. */
export type Chunking = Pick<Strategy, 'lossChunks' | 'rowChunks' | 'headGroups' | 'queryBlocks'>;
