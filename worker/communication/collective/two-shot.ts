/**
 * Two-shot, for large buckets: a reduce-scatter and an all-gather. Each rank receives one part of the bucket from all
 * others, adds it, and sends the sum back to all.
 *
 * With P ranks and n bytes, a rank sends and receives 2(P−1)/P·n bytes, the least possible, and adds (P−1)/P·n, in two
 * rounds (Thakur, Rabenseifner, Gropp, "Optimization of Collective Communication Operations in MPICH", IJHPCA 19(1),
 * 2005).
 *
 * If several hosts have a power of two of ranks each, this happens within each host first. Before a rank sends a sum
 * back, it sums its part in the same way with the ranks of the same number on the other hosts. So only 1/ranksPerHost
 * of a local gradient leaves the host.
 *
 * Parts are cut into chunks. While a rank waits for the sums of one chunk, it already sends its local gradients to the
 * next. So it sends at most three chunks to a rank that has not begun to read them.
 */

import { chunks, overlapped, partsOf, receivers, senders } from './chunks.ts';
import { type Group, hostGroups } from './groups.ts';
import type { Chunk, Shape, Step } from './step.ts';

export function program(shape: Shape): Step[] {
  const { elements, chunkElements, rank } = shape;
  const groups = hostGroups(rank, shape);
  const ofOwners = partsOf({ offset: 0, length: elements }, groups[0]!.length).map(({ offset, length }) =>
    chunks(offset, offset + length, chunkElements),
  );
  const rounds = ofOwners[0]!.map((_, round) => ofOwners.map((all) => all[round] ?? { offset: 0, length: 0 }));
  return overlapped(rounds.map((parts) => sum(parts, groups, rank))).filter(isReal);
}

/** Sums `parts` over all ranks. Each rank of the first group adds up one of them. */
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
 * Whether a step sends, receives or adds anything. Empty steps are left out only after the rounds were interleaved, so
 * that all ranks interleave them in the same way.
 */
function isReal(step: Step): boolean {
  return step.kind === 'flush' || step.length > 0;
}
