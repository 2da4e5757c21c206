import { type AllReducePlan, type Bucket, bucketBytes, type LinkConstants } from '../types.ts';
import { allReduceSeconds } from './cost.ts';

/*
 * Scheduled all-reduce on GPUs: plans the order in which NCCL all-reduces are launched.
 *
 * NCCL cannot preempt a collective, and all ranks must launch collectives in the same order. So interruptions are
 * planned in advance. If a more urgent gradient bucket is expected to become ready during a bucket's all-reduce, that
 * all-reduce is split in two. The urgent bucket is then sent between the two parts.
 */

/** One all-reduce of a part of a gradient bucket. The part starts at element `first`. */
export interface Launch {
  bucket: number;
  first: number;
  elements: number;
}

type Sized = Pick<Bucket, 'id' | 'elements' | 'elementBytes'>;

export interface LaunchInputs {
  /** The buckets, in the order that the next forward pass needs them. Only differences in `readySeconds` matter. */
  buckets: readonly (Sized & { readySeconds: number })[];
  /** Returns the duration of an all-reduce of `bytes`. The duration must not decrease as `bytes` grows. */
  secondsOf: (bytes: number) => number;
  fixedChunkBytes?: number | undefined;
}

/** Buckets are split at multiples of this size, because NCCL is fastest on aligned ranges. */
const alignmentBytes = 4096;

/**
 * Orders the all-reduces by Jackson's preemptive rule: among the ready buckets, always send the bucket that is needed
 * first (Jackson, "Scheduling a production line to minimize maximum tardiness", 1955). A bucket is split into chunks so
 * that a more urgent bucket can overtake it. The urgent bucket waits for at most one chunk.
 */
export function planLaunches({ buckets, secondsOf, fixedChunkBytes: fixedBytes }: LaunchInputs): Launch[] {
  const smallBytes = smallChunkBytes(secondsOf);
  const pending = buckets.map((bucket) => ({ ...bucket, first: 0 }));
  const launches: Launch[] = [];
  let now = -Infinity;
  while (pending.length > 0) {
    now = Math.max(now, earliest(pending));
    const at = pending.findIndex(({ readySeconds }) => readySeconds <= now);
    const next = pending[at]!;
    const { id, first, elementBytes = 4 } = next;
    const remainingBytes = (next.elements - first) * elementBytes;
    const partBytes = bytesUntil(now, earliest(pending.slice(0, at)), remainingBytes, secondsOf);
    const isWorthCutting = remainingBytes > partBytes + smallBytes;
    const chunkBytes = fixedBytes ?? (isWorthCutting ? Math.max(partBytes, smallBytes) : remainingBytes);
    const bytes = Math.min(remainingBytes, chunkBytes);
    launches.push({ bucket: id, first, elements: bytes / elementBytes });
    now += secondsOf(bytes);
    next.first += bytes / elementBytes;
    if (next.first === next.elements) pending.splice(at, 1);
  }
  return launches;
}

/** Returns the smallest power-of-two size at which an all-reduce reaches half its peak bandwidth (Hockney's n½). */
export function smallChunkBytes(secondsOf: LaunchInputs['secondsOf']): number {
  const maxBytes = 2 ** 30;
  let bytes = alignmentBytes;
  while (secondsOf(bytes) / bytes > (2 * secondsOf(maxBytes)) / maxBytes) bytes *= 2;
  return bytes;
}

/**
 * Returns the chunk size for a deterministic run. NCCL's order of summation depends on where a bucket is split, so this
 * size must not depend on measured times. The order in which chunks are launched does not affect the sums.
 */
export function fixedChunkBytes(buckets: readonly Sized[]): number {
  const totalBytes = buckets.reduce((sum, bucket) => sum + bucketBytes(bucket), 0);
  return Math.max(8 << 20, Math.ceil(totalBytes / 64 / alignmentBytes) * alignmentBytes);
}

/** Whether urgent buckets are launched first. Priorities are pointless if the next step needs all gradients at once. */
export function usesPriority({ order, awaitsAll }: Pick<AllReducePlan, 'order' | 'awaitsAll'>): boolean {
  return order === 'Priority' && awaitsAll !== true;
}

export function linkInputs(plan: AllReducePlan, constants: LinkConstants): Omit<LaunchInputs, 'buckets'> {
  return {
    secondsOf: (bytes) => allReduceSeconds('nccl', bytes, plan, constants),
    fixedChunkBytes: plan.fixedChunkBytes,
  };
}

function earliest(buckets: LaunchInputs['buckets']): number {
  return Math.min(...buckets.map(({ readySeconds }) => readySeconds));
}

/**
 * Returns the smallest aligned size whose all-reduce lasts from `startSeconds` until at least `endSeconds`, up to
 * `maxBytes`. The size is rounded up, because a part that ended early would leave a gap for another, tiny launch.
 */
function bytesUntil(
  startSeconds: number,
  endSeconds: number,
  maxBytes: number,
  secondsOf: LaunchInputs['secondsOf'],
): number {
  let low = 0;
  let high = Math.floor(maxBytes / alignmentBytes);
  while (low < high) {
    const middle = Math.floor((low + high) / 2);
    if (startSeconds + secondsOf(middle * alignmentBytes) >= endSeconds) high = middle;
    else low = middle + 1;
  }
  return low * alignmentBytes;
}
