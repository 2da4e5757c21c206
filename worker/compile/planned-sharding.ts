import type { ShardingKind } from '@hayate/crds/memory.ts';

/** What a plan shards. */
export interface PlannedSharding {
  kind: ShardingKind;
  /** Rank r holds shard r mod `shards` of all optimizer slots, and of `weights`. */
  shards: number;
  /** Names of trained and frozen weights. */
  weights: ReadonlySet<string>;
}

export function shardsWeights(kind: ShardingKind): boolean {
  return kind === 'Hybrid' || kind === 'Full';
}

/** The number of ranks that share one copy of the state. */
export function shardsOf(kind: ShardingKind, ranks: { worldSize: number; ranksPerPod?: number } | undefined): number {
  return (kind === 'None' ? 1 : kind === 'Hybrid' ? ranks?.ranksPerPod : ranks?.worldSize) ?? 1;
}
