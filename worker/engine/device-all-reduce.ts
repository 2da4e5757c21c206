import type { DevicePlan } from '../communication/device/plan.ts';
import type { Transfer } from '../communication/transfer-times.ts';
import type { TensorType } from './computation.ts';
import type { Handle } from './tensor.ts';

/** Cancellation flag and timeout for waits on other ranks. */
export interface AllReduceWatchdog {
  /** A flag in shared memory. Setting it to 1 from another thread aborts all waits within milliseconds. */
  cancelled: Int32Array;
  /** Timeout per bucket, after which the all-reduce fails with `allReduceTimeout`. */
  timeoutMs: number;
}

/**
 * GPU-to-GPU gradient all-reduce over NCCL. The compute thread enqueues work without blocking.
 *
 * A rank failure never causes a hang: enqueued work finishes immediately with undefined results, and {@link check}
 * throws.
 */
export interface DeviceAllReduce {
  /** Must be the same on all ranks, for example 'NVIDIA H200'. */
  readonly device: string;
  /** Must be the same on all ranks, for example 'NCCL 2.32.3'. */
  readonly library: string;
  /** Creates the NCCL unique id. Rank 0 calls this, and all ranks pass the result to {@link connect}. */
  getUniqueId(): Uint8Array;
  /**
   * Blocks until all ranks have connected. Throws AllReduceError `peerLost` or `allReduceTimeout`, or an EngineError.
   */
  connect(uniqueId: Uint8Array, place: { rank: number; worldSize: number }, watch: AllReduceWatchdog): void;
  /** Sets the per-bucket schedule, and invalidates the buffers of any earlier plan. */
  prepare(plan: DevicePlan): void;
  /**
   * Allocates zeroed `f32` or `bf16` gradient buffers. All ranks call this once after {@link prepare}, and may block
   * until the others have. The buffers may be donated, and belong to the all-reduce until `prepare` or `close`.
   */
  allocate(buffers: readonly TensorType[]): Handle[];
  /**
   * Starts an in-place all-reduce of a bucket, which is stored at element offset `first` of a buffer from
   * {@link allocate}. It runs after previously enqueued compute and overlaps with later compute. All ranks must start
   * buckets in the same order. The buffer must not be used until {@link join}.
   * @returns if `isTimed`, the start and end timing marks, readable after {@link join}
   */
  start(bucket: number, tensor: Handle, first: number, isTimed?: boolean): Transfer | undefined;
  /** Makes later executions wait for the bucket's all-reduce. The host and direct downloads do not wait. */
  join(bucket: number): void;
  /** Starts the all-reduce of a bucket of at most 1,024 host values. It bypasses the compute stream. */
  startFromHost(bucket: number, values: Float32Array): void;
  /** Blocks until the sums of {@link startFromHost} have arrived. Throws like {@link check}. */
  awaitOnHost(bucket: number): Float32Array;
  /** Exposed communication: seconds per step that the GPU stalls in {@link join}. Sampled periodically. */
  waitedSeconds(): number;
  /** Throws AllReduceError after a failure. Values read from the GPU are valid only if a later check succeeds. */
  check(): void;
  /** Closes the communicators. Peers that still depend on this rank fail. */
  close(): void;
}
