import type { ShardingKind } from '@hayate/crds/memory.ts';

/** The ways in which a step trades time for memory. None changes its result beyond rounding. */
export interface Strategy {
  /** The level of activation recomputation. See recomputation/select.ts. */
  recomputation: number;
  /** Only one segment's activations are recomputed at a time, so shorter segments can lower the peak. */
  forwardSegments: number;
  lossChunks: number;
  microBatches: number;
  sharding: ShardingKind;
  /** The fraction of the segments whose weights are freed after the forward pass, and gathered again. */
  regathered: number;
}
