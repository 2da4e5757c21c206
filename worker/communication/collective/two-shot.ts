/**
 * Two-shot all-reduce, for large buckets: a reduce-scatter followed by an all-gather. Each rank reduces one shard of
 * the bucket and broadcasts the result.
 *
 * With P ranks and n bytes, each rank sends and receives 2(P−1)/P·n bytes in two rounds, which is optimal. Each rank
 * reduces (P−1)/P·n bytes (Thakur, Rabenseifner, Gropp, "Optimization of Collective Communication Operations in MPICH",
 * IJHPCA 19(1), 2005).
 *
 * With several hosts and a power-of-two `ranksPerHost`, the algorithm is hierarchical. It runs a reduce-scatter within
 * each host, a two-shot all-reduce between hosts, and an all-gather within each host. Only 1/ranksPerHost of each
 * rank's data leaves the host.
 *
 * Shards are split into pipelined chunks. At most three unread chunks are in flight to any rank.
 */

import { chunks, partsOf, pipelineRounds, receivers, senders } from './chunks.ts';
import { type Group, hostGroups } from './groups.ts';
import type { Chunk, CollectiveShape, Step } from './step.ts';

export function program(shape: CollectiveShape): Step[] {
  const { rank, elements, chunkElements } = shape;
  const groups = hostGroups(rank, shape);
  const chunksByOwner = partsOf({ offset: 0, length: elements }, groups[0]!.length).map(({ offset, length }) =>
    chunks(offset, offset + length, chunkElements),
  );
  const rounds = chunksByOwner[0]!.map((_, round) =>
    chunksByOwner.map((all) => all[round] ?? { offset: 0, length: 0 }),
  );
  return pipelineRounds(rounds.map((parts) => sum(parts, groups, rank))).filter(isNonEmpty);
}

/** Returns the steps that all-reduce `parts` over nested groups of ranks. The i-th rank of `group` reduces part i. */
function sum(parts: readonly Chunk[], [group, ...further]: readonly Group[], rank: number): Step[] {
  const ranks = group!;
  const content = 'localGradient';
  const partOf = (owner: number) => parts[ranks.indexOf(owner)]!;
  const own = partOf(rank);
  const to = receivers(rank, ranks);
  const from = senders(rank, ranks);
  const between = further.length === 0 ? [] : sum(partsOf(own, further[0]!.length), further, rank);
  return [
    ...to.map((owner): Step => ({ kind: 'send', to: [owner], content, ...partOf(owner) })),
    ...from.map((other): Step => ({ kind: 'receive', from: other, content, ...own })),
    { kind: 'add', ranks, ...own },
    ...between,
    { kind: 'send', to, content: 'sum', ...own },
    ...from.map((owner): Step => ({ kind: 'receive', from: owner, content: 'sum', ...partOf(owner) })),
  ];
}

/**
 * Remove empty steps only after pipelining. Different ranks have different empty steps, so removing them earlier would
 * make the ranks interleave their rounds differently.
 */
function isNonEmpty(step: Step): boolean {
  return step.kind === 'flush' || step.length > 0;
}
