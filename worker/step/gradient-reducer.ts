import type { Transfer } from '../communication/transfer-times.ts';
import type { Handle } from '../engine/tensor.ts';
import type { Sum } from '../engine/updates.ts';
import type { StepClock } from '../timeline/recorder.ts';

/** Where `length` elements of a gradient lie in a bucket. */
export interface BucketRegion {
  bucket: number;
  offset: number;
  length: number;
}

/**
 * Adds this rank's gradients to those of the other ranks: {@link HostReducer} on the host, {@link DeviceReducer} from GPU to
 * GPU. For each bucket: `markReady` every part, `submit`, and in the next step `await`, and `sumOf` every part. All
 * ranks submit their buckets in the same order.
 */
export interface GradientReducer {
  /** Times what this thread asks for, and {@link transferOf}. */
  readonly clock: StepClock;
  /** A part of the bucket is final: elements of `gradient` from `first` on. */
  markReady(part: BucketRegion & { first: number }, gradient: Handle): void;
  /** On a GPU: copies all parts of the bucket into one new buffer of `elements`. The gradients may be freed then. */
  pack(bucket: number, elements: number): void;
  /** The bucket is complete: its exchange begins, while this thread goes on. */
  submit(bucket: number, isTimed?: boolean): void;
  /** From here on kernels find the bucket's sum. Returns the seconds for which this thread waited. Throws AllReduceError. */
  await(bucket: number): number;
  /** When an awaited bucket was exchanged, if that is known: on a GPU only for those submitted with `isTimed`. */
  transferOf(bucket: number): Transfer | undefined;
  /** A part of an awaited bucket's sum. */
  sumOf(part: BucketRegion): Sum;
  /** Frees the buffer that {@link pack} made. */
  release(bucket: number): void;
  /** Throws AllReduceError if the exchange has failed. Call it after reading numbers from a GPU: they may come from a failed exchange. */
  check(): void;
  /** Seconds for which the GPU waited for sums, as far as they are known and were not returned before. */
  waitedSeconds(): number;
}
