import { alignment, type Bucket, type Level } from '../types.ts';

/*
 * Communication buckets for sharded training. See docs/design/communication.md.
 *
 * A reduce-scatter, all-gather or all-to-all runs in a group of ranks. A group is either the ranks of one pod, or the
 * ranks with the same local rank in all pods. The collective's bucket is a matrix with one row per rank of the group,
 * so all ranks run the same code.
 */

/** The ids of two small buckets of flags. In sharded training, the ranks all-reduce these flags to agree on actions. */
export interface Votes {
  /** Tells all ranks that rank 0 needs a checkpoint. */
  checkpointVote: number;
  /** Tells all ranks whether any rank has another batch to validate, has to stop, or is delayed. */
  validationVote: number;
}

export function shardElements(elements: number, shards: number): number {
  return Math.ceil(elements / shards);
}

/** Rounds the length of a bucket's row up to a positive multiple of `alignment`. */
export function rowElements(columns: number): number {
  return alignment * Math.max(1, Math.ceil(columns / alignment));
}

/** Returns the group of `shards` ranks that includes `rank`. The i-th rank of the group owns row i of a bucket. */
export function groupOf(rank: number, worldSize: number, level: Level, shards: number): number[] {
  const stride = level === 'withinPod' ? 1 : worldSize / shards;
  const first = rank - stride * (Math.floor(rank / stride) % shards);
  return Array.from({ length: shards }, (_, row) => first + stride * row);
}

/** Appends two small buckets, in which the ranks all-reduce flags for checkpoints and validation. See {@link Votes}. */
export function withVotes(buckets: readonly Bucket[]): Bucket[] {
  const votes = [1, 3].map((elements, at) => ({ id: buckets.length + at, layer: 1, elements, parts: [] }));
  return [...buckets, ...votes.map((vote) => ({ ...vote, holdsCounts: true }))];
}

/** Returns the ids of the buckets that {@link withVotes} added, or undefined if training is not sharded. */
export function shardingOf(buckets: readonly Bucket[]): Votes | undefined {
  if (buckets[0]?.phase === undefined) return undefined;
  const checkpointVote = buckets.findIndex(({ holdsCounts }) => holdsCounts);
  return { checkpointVote, validationVote: checkpointVote + 1 };
}

/** Whether collectives run both within and between pods. */
export function hasTwoLevels(buckets: readonly Bucket[]): boolean {
  return new Set(buckets.flatMap(({ level }) => level ?? [])).size > 1;
}
