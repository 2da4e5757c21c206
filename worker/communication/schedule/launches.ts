import { type AllReducePlan, type Bucket, bucketBytes, type LinkConstants } from '../types.ts';
import { allReduceSeconds } from './cost.ts';

/*
 * The launch order of NCCL's collectives.
 *
 * A collective cannot be preempted, and all ranks must launch the same ones in the same order. So preemption is planned
 * ahead: a bucket is cut where a more urgent one is expected to become ready, and its remainder is launched later.
 */

/** One all-reduce of a range of a bucket, in elements. */
export interface Launch {
  bucket: number;
  first: number;
  elements: number;
}

type Sized = Pick<Bucket, 'id' | 'elements' | 'elementBytes'>;

export interface LaunchInputs {
  /** In the order in which the next forward pass needs them. `readySeconds` may have any origin. */
  buckets: readonly (Sized & { readySeconds: number })[];
  /** Duration of an all-reduce. It must not decrease with size. */
  secondsOf: (bytes: number) => number;
  /** See {@link fixedChunkBytes}. */
  fixedChunkBytes?: number | undefined;
}

/** NCCL is fastest on ranges that are aligned to its slices. */
const alignmentBytes = 4096;

/**
 * Orders the all-reduces by Jackson's preemptive rule: the link always carries the ready bucket that is needed first
 * (Jackson, "Scheduling a production line to minimize maximum tardiness", 1955). A bucket is split only to let a more
 * urgent bucket pass. The urgent bucket waits for at most one chunk, of {@link smallChunkBytes} or of the fixed size.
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
    const fittingBytes = bytesWithin(earliest(pending.slice(0, at)) - now, remainingBytes, secondsOf);
    const isWorthCutting = remainingBytes > fittingBytes + smallBytes;
    const chunkBytes = fixedBytes ?? (isWorthCutting ? Math.max(fittingBytes, smallBytes) : remainingBytes);
    const bytes = Math.min(remainingBytes, chunkBytes);
    launches.push({ bucket: id, first, elements: bytes / elementBytes });
    now += secondsOf(bytes);
    next.first += bytes / elementBytes;
    if (next.first === next.elements) pending.splice(at, 1);
  }
  return launches;
}

/** Hockney's n½, rounded up to a power of two: the size from which an all-reduce attains half of the peak bandwidth. */
export function smallChunkBytes(secondsOf: LaunchInputs['secondsOf']): number {
  const maxBytes = 2 ** 30;
  let bytes = alignmentBytes;
  while (secondsOf(bytes) / bytes > (2 * secondsOf(maxBytes)) / maxBytes) bytes *= 2;
  return bytes;
}

/**
 * The chunk size of a deterministic run. NCCL's order of summation depends on where a collective begins and ends, so
 * buckets are cut at multiples of this size, which depends on no measurement. Launch order does not affect the sums.
 */
export function fixedChunkBytes(buckets: readonly Sized[]): number {
  const totalBytes = buckets.reduce((sum, bucket) => sum + bucketBytes(bucket), 0);
  return Math.max(8 << 20, Math.ceil(totalBytes / 64 / alignmentBytes) * alignmentBytes);
}

/** Whether buckets launch by priority. If the next step needs all gradients at once, they launch when ready instead. */
export function usesPriority({ order, awaitsAll }: Pick<AllReducePlan, 'order' | 'awaitsAll'>): boolean {
  return order === 'Priority' && awaitsAll !== true;
}

/** The arguments of {@link planLaunches} that do not depend on the times at which buckets become ready. */
export function linkInputs(plan: AllReducePlan, constants: LinkConstants): Omit<LaunchInputs, 'buckets'> {
  return {
    secondsOf: (bytes) => allReduceSeconds('nccl', bytes, plan, constants),
    fixedChunkBytes: plan.fixedChunkBytes,
  };
}

function earliest(buckets: LaunchInputs['buckets']): number {
  return Math.min(...buckets.map(({ readySeconds }) => readySeconds));
}

/** The largest aligned size up to `maxBytes` whose all-reduce takes at most `seconds`. */
function bytesWithin(seconds: number, maxBytes: number, secondsOf: LaunchInputs['secondsOf']): number {
  let low = 0;
  let high = Math.floor(maxBytes / alignmentBytes);
  while (low < high) {
    const middle = Math.ceil((low + high) / 2);
    if (secondsOf(middle * alignmentBytes) <= seconds) low = middle;
    else high = middle - 1;
  }
  return low * alignmentBytes;
}
