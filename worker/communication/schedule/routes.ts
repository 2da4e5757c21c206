import { chunks } from '../collective/chunks.ts';
import type { Chunk } from '../collective/step.ts';
import { type AllReducePlan, bucketRows, bucketWords, type LinkConstants } from '../types.ts';
import { hasTwoLevels } from './sharding.ts';

/** A range that one channel reduces without preemption, in 4-byte words. In a sharded bucket, it spans all rows. */
export interface Slice extends Chunk {
  channel: number;
}

/**
 * The threads that all-reduce a bucket. The compute thread handles small buckets, sending in `submit` and receiving in
 * `await`. Channels handle large buckets in one or more slices.
 */
export type Route = { by: 'computeThread' } | { by: 'channels'; slices: readonly Slice[] };

/**
 * Maximum bytes that the compute thread sends to each peer per step. They stay unread while the peer computes, so they
 * must fit in the socket buffers (well over 100 KiB with Linux defaults).
 */
export const computeThreadBytes = 80 << 10;

/** Larger slices are no faster on any link. */
export const maxSliceBytes = 4 << 20;
/** The link idles briefly between slices. For smaller slices, the idle time outweighs the benefit of preemption. */
const minPreemptionSliceBytes = 1 << 20;
/** Target duration of a slice, which bounds the wait of a higher-priority bucket. */
const sliceSeconds = 10e-3;
/** Below this size, dividing a bucket among channels gains nothing. */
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
  // A slow transfer between pods must not hold up one within a pod, so the levels get separate channels.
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
    const [first, usable] = isLocal ? [0, localChannels] : [localChannels, channels - localChannels];
    const parallel = Math.min(usable, Math.ceil(bytes / minParallelSliceBytes));
    // Nothing preempts the collectives of a sharded step, so they are sliced only to use several channels.
    const count = level === undefined ? Math.max(Math.ceil(bytes / sliceBytes), parallel) : parallel;
    const rowWords = elements / bucketRows(bucket);
    const slices = chunks(0, rowWords, Math.ceil(rowWords / count / 16) * 16);
    return { by: 'channels', slices: slices.map((slice, i) => ({ ...slice, channel: first + ((id + i) % usable) })) };
  });
}
