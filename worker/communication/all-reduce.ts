import type { Arena } from './arena.ts';
import type { KernelMemory } from './reduce/kernel.ts';
import type { Route } from './schedule/routes.ts';
import type { Transfer } from './transfer-times.ts';
import type { Connection } from './transport/connection.ts';
import type { AllReducePlan } from './types.ts';

/**
 * What a thread needs to exchange gradients. All threads of a rank share the memory, and each has sockets of its own.
 */
export interface SharedAllReduce {
  plan: AllReducePlan;
  /** Number of the plan, from 0 in the order in which the group has opened plans. */
  number: number;
  rank: number;
  memory: KernelMemory;
  arena: Arena;
  routes: readonly Route[];
  /** This thread's connection to each rank; undefined for this rank. */
  connections: readonly (Connection | undefined)[];
  timeoutMs: number;
  /** Memory of transfer-times.ts. The compute thread's times come after those of the channels. */
  times: SharedArrayBuffer;
}

/**
 * The exchange, as the compute thread uses it. For each bucket: fill `outgoing`, call `submit`, and in the next step
 * call `await` and read `sum`. Only `await` waits for other ranks.
 */
export interface AllReduce {
  /** The memory for this rank's local gradient to the bucket. */
  outgoing(bucket: number): Float32Array;
  /** Sends a small bucket, or hands a large one to the channels. All ranks must submit their buckets in the same order. */
  submit(bucket: number): void;
  /**
   * Blocks until the bucket's sum has arrived. Returns the seconds that it has waited. Throws {@link AllReduceError}.
   */
  await(bucket: number): number;
  /**
   * The sum over all ranks. It replaces this rank's local gradient in memory, and stays until that is filled in again.
   */
  sum(bucket: number): Float32Array;
  /** When the awaited sum was exchanged; undefined if nothing was. */
  transfer(bucket: number): Transfer | undefined;
}
