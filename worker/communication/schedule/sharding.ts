import type { Bucket } from '../types.ts';

/*
 * Buckets for a sharded optimizer (ADR 30).
 *
 * Each variable is flattened, padded with zeros and viewed as a matrix with one row per shard. A bucket is such a
 * matrix too, and its parts are ranges of columns. So each rank owns an equal share of every variable, and all ranks
 * run the same code.
 */

/** In elements. Aligns shards to 64 bytes. */
const alignment = 16;

/** The roles of the buckets that {@link shardBuckets} returns. */
export interface Sharding {
  shards: number;
  /** In the order in which the forward pass needs them. */
  reduceScatters: readonly Bucket[];
  /** The all-gather that reuses the memory of a reduce-scatter. */
  allGatherOf: (reduceScatter: number) => number;
  /** All-reduces the squared gradient norms, by variable index. Undefined unless gradients are clipped by norm. */
  norms: number | undefined;
  /** Tells all ranks that rank 0 needs a checkpoint. */
  checkpointVote: number;
}

export function shardElements(elements: number, shards: number): number {
  return Math.ceil(elements / shards);
}

/** The size of a shard of a bucket of at most `bucketBytes`. A positive multiple of 64. */
export function shardBytes(bucketBytes: number, shards: number): number {
  return 4 * alignment * Math.max(1, Math.floor(bucketBytes / shards / 4 / alignment));
}

/** Extends a bucket that was planned for one shard of its variables to all shards. */
export function reduceScatterBucket(bucket: Bucket, shards: number): Bucket {
  const elements = shards * alignment * Math.max(1, Math.ceil(bucket.elements / alignment));
  return { ...bucket, elements, phase: 'reduce-scatter', shards };
}

/** All buckets of a sharded step. `norms` is the number of squared norms to all-reduce. */
export function shardBuckets(reduceScatters: readonly Bucket[], norms: number): Bucket[] {
  const buckets: Omit<Bucket, 'id'>[] = [
    ...reduceScatters,
    ...reduceScatters.map((bucket): Bucket => ({ ...bucket, phase: 'all-gather', aliasOf: bucket.id, parts: [] })),
    ...(norms > 0 ? [{ layer: 1, elements: norms, parts: [] }] : []),
    { layer: 1, elements: 1, parts: [], holdsCounts: true },
  ];
  return buckets.map((bucket, id) => ({ ...bucket, id }));
}

/** Undefined unless `buckets` come from {@link shardBuckets}. */
export function shardingOf(buckets: readonly Bucket[]): Sharding | undefined {
  const shards = buckets[0]?.shards;
  if (shards === undefined) return undefined;
  const reduceScatters = buckets.filter(({ phase }) => phase === 'reduce-scatter');
  const { length } = reduceScatters;
  const checkpointVote = buckets.findIndex(({ holdsCounts }) => holdsCounts);
  const norms = checkpointVote > 2 * length ? 2 * length : undefined;
  return { shards, reduceScatters, allGatherOf: (bucket) => length + bucket, norms, checkpointVote };
}
