import { alignment, type Bucket, type Level } from '../types.ts';

/*
 * Buckets of a sharded step. See docs/design/communication.md.
 *
 * A reduce-scatter, all-gather or all-to-all runs either among the ranks of a pod, or among the ranks with the same
 * local rank in all pods. Its bucket is a matrix with one row for each of those ranks, so all ranks run the same code.
 */

/** The ids of the buckets through which the ranks of a sharded step make common decisions. */
export interface Votes {
  /** Tells all ranks that rank 0 needs a checkpoint. */
  checkpointVote: number;
  /** Tells all ranks whether any has another batch to validate, has to stop, or is compiling. */
  validationVote: number;
}

export function shardElements(elements: number, shards: number): number {
  return Math.ceil(elements / shards);
}

/** The length of a bucket's row that holds `columns` elements, rounded up to the alignment. */
export function rowElements(columns: number): number {
  return alignment * Math.max(1, Math.ceil(columns / alignment));
}

/** The `shards` ranks that run a bucket's collective with `rank`. The i-th owns row i. */
export function groupOf(rank: number, worldSize: number, level: Level, shards: number): number[] {
  const stride = level === 'withinPod' ? 1 : worldSize / shards;
  const first = rank - stride * (Math.floor(rank / stride) % shards);
  return Array.from({ length: shards }, (_, row) => first + stride * row);
}

/** Appends the votes to the other buckets of a sharded step. */
export function withVotes(buckets: readonly Bucket[]): Bucket[] {
  const votes = [1, 3].map((elements, at) => ({ id: buckets.length + at, layer: 1, elements, parts: [] }));
  return [...buckets, ...votes.map((vote) => ({ ...vote, holdsCounts: true }))];
}

/** The vote buckets of a sharded step. Undefined unless `buckets` come from {@link withVotes}. */
export function shardingOf(buckets: readonly Bucket[]): Votes | undefined {
  if (buckets[0]?.phase === undefined) return undefined;
  const checkpointVote = buckets.findIndex(({ holdsCounts }) => holdsCounts);
  return { checkpointVote, validationVote: checkpointVote + 1 };
}

/** Whether collectives run both within and between pods. */
export function hasTwoLevels(buckets: readonly Bucket[]): boolean {
  return new Set(buckets.flatMap(({ level }) => level ?? [])).size > 1;
}
