import type { ShardingKind } from '@hayate/crds/memory.ts';

/** The ways in which a step trades time for memory. None changes its result beyond rounding. */
export interface Strategy {
  /** The level of activation checkpointing (also called gradient checkpointing). See recomputation/select.ts. */
  recomputation: number;
  /** The number of forward segments. More segments can lower the peak, since only one is recomputed at a time. */
  forwardSegments: number;
  lossChunks: number;
  microBatches: number;
  sharding: ShardingKind;
  /** The fraction of the segments whose weights are freed after the forward pass, and gathered again. */
  regathered: number;
}
