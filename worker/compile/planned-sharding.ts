import type { ShardingKind } from '@hayate/crds/memory.ts';
import type { QuantizedBits } from '../engine/block-quantization.ts';

export interface PlannedSharding {
  kind: ShardingKind;
  /** Rank r holds shard r of all optimizer slots, and of the trained `weights`. */
  shards: number;
  /** Rank r holds shard r mod `frozenShards` of the frozen `weights`. */
  frozenShards: number;
  /** Names of trained and frozen weights. */
  weights: ReadonlySet<string>;
  /** Set if the gradients and updates of the trained `weights` cross the network quantized. */
  quantizedBits?: QuantizedBits;
}

export interface PodRanks {
  worldSize: number;
  /** Defaults to 1. */
  ranksPerPod?: number;
}

export function hasSeveralPods({ worldSize, ranksPerPod = 1 }: PodRanks = { worldSize: 1 }): boolean {
  return worldSize > ranksPerPod;
}

/** The number of ranks over which the working copy of the weights, which all-gathers start from, is sharded. */
export function workingShards(kind: ShardingKind, { worldSize, ranksPerPod = 1 }: PodRanks = { worldSize: 1 }): number {
  return { None: 1, Optimizer: 1, Hybrid: ranksPerPod, Full: worldSize }[kind];
}
