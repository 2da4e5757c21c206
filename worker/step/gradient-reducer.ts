import type { Transfer } from '../communication/transfer-times.ts';
import type { Handle } from '../engine/tensor.ts';
import type { StepClock } from '../timeline/recorder.ts';

/** A range of elements within a bucket. */
export interface BucketRegion {
  bucket: number;
  offset: number;
  length: number;
}

/**
 * All-reduces gradients, like the `Reducer` of PyTorch DDP: `HostReducer` in host memory, `DeviceReducer`
 * between GPUs. For each bucket, call `markReady` for every part and then `submit`. In the next step, call `await` and
 * then `reducedGradient` or `copyBack`. All ranks must submit buckets in the same order.
 */
export interface GradientReducer {
  /** The clock for both compute events and {@link transferOf}. */
  readonly clock: StepClock;
  /** Marks a part of a bucket as final. Its data is in `gradient`, starting at element `first`. */
  markReady(part: BucketRegion & { first: number }, gradient: Handle): void;
  /** Starts the asynchronous all-reduce of a complete bucket. */
  submit(bucket: number, isTimed?: boolean): void;
  /**
   * Makes later kernels see the reduced bucket. Returns the seconds that this thread blocked. Throws AllReduceError.
   */
  await(bucket: number): number;
  /** Timing of an awaited bucket's all-reduce. On a GPU it is available only if submitted with `isTimed`. */
  transferOf(bucket: number): Transfer | undefined;
  /** For an eager engine, after `await`. */
  reducedGradient(part: BucketRegion): Float32Array;
  /** For the XLA engine, after `await`: ensures that the gradient buffer holds these consecutive reduced buckets. */
  copyBack(buckets: readonly number[], buffer: Handle): void;
  /** Starts the all-reduce of a bucket that holds the counts of the loss terms. */
  submitCounts(bucket: number, counts: Float32Array): void;
  /** Blocks until the counts are summed over all ranks. Throws AllReduceError. */
  awaitCounts(bucket: number): Float32Array;
  /**
   * Throws AllReduceError if an all-reduce has failed. Call it after reading from a GPU, since the data may be invalid.
   */
  check(): void;
  /** Exposed communication time on the GPU that has been measured since the previous call. */
  waitedSeconds(): number;
}
