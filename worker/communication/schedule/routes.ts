import { chunks } from '../collective/chunks.ts';
import type { Chunk } from '../collective/step.ts';
import { type AllReducePlan, bucketRows, bucketWords, type LinkConstants } from '../types.ts';
import { hasTwoLevels } from './sharding.ts';

/**
 * A range of a gradient bucket, in 4-byte words. One communication thread (a "channel") reduces the range without
 * interruption. A sharded bucket has one row per rank, and the range then applies to every row.
 */
export interface Slice extends Chunk {
  channel: number;
}

/**
 * Which threads all-reduce a bucket. The compute thread handles small buckets: it sends in `submit` and receives in
 * `await`. Communication threads ("channels") handle large buckets, in one or more slices.
 */
export type Route = { by: 'computeThread' } | { by: 'channels'; slices: readonly Slice[] };

/**
 * The maximum bytes that the compute thread sends to each peer per step. The peer does not read while it computes, so
 * the bytes must fit in the socket buffers. With Linux defaults, those buffers hold well over 100 KiB.
 */
export const computeThreadBytes = 80 << 10;

/** Large buckets are reduced in slices of at most this size. Larger slices are no faster on any link. */
export const maxSliceBytes = 4 << 20;
/** The minimum slice size. Smaller slices would let urgent buckets start sooner, but leave the network idle more. */
const minPreemptionSliceBytes = 1 << 20;
/** The target duration of a slice. A bucket with higher priority waits about this long for the current slice to end. */
const sliceSeconds = 10e-3;
/** Below this size, dividing a bucket among several communication threads gains nothing. */
const minParallelSliceBytes = 128 << 10;

/** Slice size for a link. Slower links get smaller slices. */
export function sliceBytesFor({ betaSecondsPerByte }: LinkConstants): number {
  return Math.min(maxSliceBytes, Math.max(minPreemptionSliceBytes, Math.floor(sliceSeconds / betaSecondsPerByte)));
}

/** Assigns buckets to threads. The result is identical on all ranks. */
export function planRoutes(
  { buckets, worldSize, sliceBytes = maxSliceBytes }: AllReducePlan,
  channels: number,
): Route[] {
  let remainingBytes = computeThreadBytes;
  // Give transfers within a pod their own channels, so that slow transfers between pods do not delay them.
  const localChannels = hasTwoLevels(buckets) ? channels >> 1 : 0;
  return buckets.map((bucket): Route => {
    const { id, collective, level } = bucket;
    const elements = bucketWords(bucket);
    const bytes = 4 * elements;
    if (worldSize === 1 || elements === 0 || (collective === 'one-shot' && bytes <= remainingBytes)) {
      remainingBytes -= bytes;
      return { by: 'computeThread' };
    }
    const isLocal = level === 'withinPod' && localChannels > 0;
    const first = isLocal ? 0 : localChannels;
    const usable = isLocal ? localChannels : channels - localChannels;
    const parallel = Math.min(usable, Math.ceil(bytes / minParallelSliceBytes));
    // An unsharded bucket is sliced so that urgent buckets can interrupt it. A sharded bucket is never interrupted, so
    // it needs at most one slice per channel.
    const count = level === undefined ? Math.max(Math.ceil(bytes / sliceBytes), parallel) : parallel;
    const rowWords = elements / bucketRows(bucket);
    const slices = chunks(0, rowWords, Math.ceil(rowWords / count / 16) * 16);
    return { by: 'channels', slices: slices.map((slice, i) => ({ ...slice, channel: first + ((id + i) % usable) })) };
  });
}
