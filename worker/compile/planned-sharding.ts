import type { ShardingKind } from '@hayate/crds/memory.ts';
import type { QuantizedBits } from '../engine/block-quantization.ts';

export interface PlannedSharding {
  kind: ShardingKind;
  /** The number of shards of the optimizer state and of the trained `weights`. Rank r holds shard r. */
  shards: number;
  /** The number of shards of the frozen `weights`. Rank r holds shard r mod `frozenShards`. */
  frozenShards: number;
  /** The names of the sharded weights, both trained and frozen. */
  weights: ReadonlySet<string>;
  /** If set, the gradients and updates of the trained `weights` are quantized before they cross the network. */
  quantizedBits?: QuantizedBits;
}

export interface PodRanks {
  worldSize: number;
  ranksPerPod?: number;
}

export function hasSeveralPods({ worldSize, ranksPerPod = 1 }: PodRanks = { worldSize: 1 }): boolean {
  return worldSize > ranksPerPod;
}

/** The number of ranks across which the weights stay sharded between uses. 1 means that each rank keeps a full copy. */
export function workingShards(kind: ShardingKind, { worldSize, ranksPerPod = 1 }: PodRanks = { worldSize: 1 }): number {
  return { None: 1, Optimizer: 1, Hybrid: ranksPerPod, Full: worldSize }[kind];
}
