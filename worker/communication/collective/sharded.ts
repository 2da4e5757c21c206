/**
 * The two phases of a two-shot all-reduce as separate collectives, for a sharded optimizer (ADR 30). The bucket
 * consists of `worldSize` equal shards, each a multiple of 16 elements. Like two-shot, both phases are hierarchical if
 * hosts have several ranks, and the reduction order is that of schedule/tree.ts.
 */

import type { Ranks } from '../types.ts';
import { chunks, partsOf, pipelineRounds, receivers, senders } from './chunks.ts';
import { type Group, hostGroups } from './groups.ts';
import type { Chunk, CollectiveShape, Step } from './step.ts';

/** The index of the shard that a rank owns. It differs from the rank only in a hierarchical collective. */
export function shardOf(rank: number, ranks: Ranks): number {
  return hostGroups(rank, ranks).reduce((shard, group) => shard * group.length + group.indexOf(rank), 0);
}

/** Leaves the sum over all ranks in this rank's shard. The rest of the bucket is undefined afterwards. */
export function reduceScatter(shape: CollectiveShape): Step[] {
  const { rank } = shape;
  const content = 'localGradient';
  return stages(shape, (ranks, chunkOf) => [
    ...receivers(rank, ranks).map((owner): Step => ({ kind: 'send', to: [owner], content, ...chunkOf(owner) })),
    ...senders(rank, ranks).map((from): Step => ({ kind: 'receive', from, content, ...chunkOf(rank) })),
    { kind: 'add', ranks, ...chunkOf(rank) },
  ]).flat();
}

export function allGather(shape: CollectiveShape): Step[] {
  const { rank } = shape;
  return stages(shape, (ranks, chunkOf) => [
    { kind: 'send', to: receivers(rank, ranks), content: 'sum', ...chunkOf(rank) },
    ...senders(rank, ranks).map((from): Step => ({ kind: 'receive', from, content: 'sum', ...chunkOf(from) })),
  ])
    .toReversed()
    .flat();
}

/** The pipelined rounds of each group of ranks, from the whole bucket down to this rank's shard. */
function stages(shape: CollectiveShape, round: (ranks: Group, chunkOf: (owner: number) => Chunk) => Step[]): Step[][] {
  let owned: Chunk = { offset: 0, length: shape.elements };
  return hostGroups(shape.rank, shape).map((ranks) => {
    const parts = new Map(partsOf(owned, ranks.length).map((part, at) => [ranks[at], part]));
    owned = parts.get(shape.rank) as Chunk;
    return pipelineRounds(
      chunks(0, owned.length, shape.chunkElements).map(({ offset, length }) =>
        round(ranks, (owner) => ({ offset: (parts.get(owner) as Chunk).offset + offset, length })),
      ),
    );
  });
}
