import type { DevicePlan } from '../communication/device/plan.ts';
import type { Transfer } from '../communication/transfer-times.ts';
import type { Handle } from './tensor.ts';
import type { SentPart } from './transfers.ts';

/** When a rank stops waiting for the others. */
export interface AllReduceWatch {
  /** One number in shared memory. Another thread sets it to 1, which ends every wait for other ranks within milliseconds. */
  cancelled: Int32Array;
  /** If the sum of a bucket takes longer, the exchange fails with `allReduceTimeout`. */
  timeoutMs: number;
}

/**
 * Adds gradients over the ranks of a job, from GPU to GPU by NCCL. The compute thread calls it. It enqueues the work and never waits.
 *
 * If a rank fails, nothing hangs: the work that is enqueued ends at once with undefined numbers, and {@link check} throws.
 */
export interface DeviceAllReduce {
  /** Must be the same on all ranks, for example 'NVIDIA H200'. */
  readonly device: string;
  /** Must be the same on all ranks, for example 'NCCL 2.32.3'. */
  readonly library: string;
  /** Made by rank 0. All ranks connect with these bytes. */
  invite(): Uint8Array;
  /** Blocks until all ranks have connected. Throws AllReduceError `peerLost` or `allReduceTimeout`, or an EngineError. */
  connect(uniqueId: Uint8Array, place: { rank: number; worldSize: number }, watch: AllReduceWatch): void;
  /** Sets how each bucket is exchanged, and allocates the receive buffers. Replaces an earlier plan. */
  prepare(plan: DevicePlan): void;
  /** Copies parts of tensors into `buffer`, with one kernel for all of them. */
  pack(parts: readonly SentPart[], buffer: Handle): void;
  /**
   * Adds a bucket over all ranks, in place. Its elements are those of `tensor` from `first` on. The GPU begins once it has done what it was
   * asked for before, and computes meanwhile. All ranks must start their buckets in the same order. The tensor must live until {@link join}.
   * @returns if `isTimed`, when the exchange began and ended: marks of the engine, which can be read after {@link join}
   */
  start(bucket: number, tensor: Handle, first: number, isTimed?: boolean): Transfer | undefined;
  /** Makes the GPU wait for the sum of the bucket before it does what it is asked for later. The host goes on. */
  join(bucket: number): void;
  /** Seconds that the GPU waits because of {@link join} in a step. It measures this now and then. */
  waitedSeconds(): number;
  /** Throws AllReduceError if the exchange has failed. Numbers are valid only if this is called after reading them, and returns. */
  check(): void;
  /** Ends the exchange. It fails on the ranks that still need something from this one. */
  close(): void;
}
