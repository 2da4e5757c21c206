import type { Ranks } from '../types.ts';

/**
 * Ranks that add up their local gradients, in ascending order. If a collective has several groups, the sum of one is the
 * local gradient to the next.
 */
export type Group = readonly number[];

export function allRanks(worldSize: number): Group {
  return Array.from({ length: worldSize }, (_, rank) => rank);
}

/**
 * The groups of a two-shot that runs within each host first: the ranks of this rank's host, then those with the same
 * number on every host. Ranks are numbered host by host.
 *
 * This keeps the order of schedule/tree.ts only if a host has a power of two of ranks. Otherwise, and if there is one
 * host or one rank on each, all ranks are one group.
 */
export function hostGroups(rank: number, ranks: Ranks): Group[] {
  const { worldSize, ranksPerHost } = ranks;
  if (!hasHostGroups(ranks)) return [allRanks(worldSize)];
  const first = rank - (rank % ranksPerHost);
  return [
    Array.from({ length: ranksPerHost }, (_, i) => first + i),
    Array.from({ length: worldSize / ranksPerHost }, (_, host) => host * ranksPerHost + (rank % ranksPerHost)),
  ];
}

export function hasHostGroups({ worldSize, ranksPerHost }: Ranks): boolean {
  return ranksPerHost > 1 && isPowerOfTwo(ranksPerHost) && worldSize > ranksPerHost && worldSize % ranksPerHost === 0;
}

/**
 * The partners of a rank in recursive doubling, a pair for each round: 1, 2, 4 … ranks apart. Throws a RangeError
 * unless `worldSize` is a power of two.
 */
export function pairs(rank: number, worldSize: number): Group[] {
  if (!isPowerOfTwo(worldSize)) throw new RangeError(`${worldSize} ranks are no power of two`);
  return Array.from({ length: Math.log2(worldSize) }, (_, round) => {
    const partner = rank ^ (1 << round);
    return [Math.min(rank, partner), Math.max(rank, partner)];
  });
}

export function isPowerOfTwo(count: number): boolean {
  return (count & (count - 1)) === 0;
}
