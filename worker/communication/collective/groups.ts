import type { Ranks } from '../types.ts';

/**
 * Ranks that reduce together, in ascending order. In a hierarchical collective, each group's result is the input of the
 * next group.
 */
export type Group = readonly number[];

export function allRanks(worldSize: number): Group {
  return Array.from({ length: worldSize }, (_, rank) => rank);
}

/**
 * Returns this rank's groups for a hierarchical two-shot all-reduce. The first group has the ranks on this host. The
 * second group has the ranks with the same local rank on every host.
 *
 * With a single host or one rank per host, all ranks form one group. They also form one group if `ranksPerHost` is not
 * a power of two, because two groups would then change the summation order (see testing/tree.ts).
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
 * Returns the pair that `rank` belongs to in each round of recursive doubling. The partner is 1, 2, 4 … ranks away.
 * Throws a RangeError unless `worldSize` is a power of two.
 */
export function pairs(rank: number, worldSize: number): Group[] {
  if (!isPowerOfTwo(worldSize)) throw new RangeError(`world size ${worldSize} is not a power of two`);
  return Array.from({ length: Math.log2(worldSize) }, (_, round) => {
    const partner = rank ^ (1 << round);
    return [Math.min(rank, partner), Math.max(rank, partner)];
  });
}

export function isPowerOfTwo(count: number): boolean {
  return (count & (count - 1)) === 0;
}
