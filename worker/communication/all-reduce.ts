import type { Arena } from './arena.ts';
import type { KernelMemory } from './reduce/kernel.ts';
import type { Route } from './schedule/routes.ts';
import type { Timeout } from './timeout.ts';
import type { Transfer } from './transfer-times.ts';
import type { Connection } from './transport/connection.ts';
import type { AllReducePlan, Order } from './types.ts';

/** The all-reduce state that one thread sees. The threads of a rank share `memory`, but each has its own sockets. */
export interface SharedAllReduce extends Timeout {
  plan: AllReducePlan;
  /** The number of plans that the ranks have opened before `plan`. */
  number: number;
  rank: number;
  memory: KernelMemory;
  arena: Arena;
  routes: readonly Route[];
  /** This thread's connection to each rank; undefined for this rank. */
  connections: readonly (Connection | undefined)[];
  /** The bucket timings of each comm thread, followed by the compute thread's timings. See transfer-times.ts. */
  times: SharedArrayBuffer;
}

/**
 * The compute thread's all-reduce interface. For each bucket, fill `outgoing` and call `submit`. In the next step, call
 * `await` and read `reduced`. Only `await` blocks on other ranks.
 */
export interface AllReduce<Data = Float32Array | Uint16Array> {
  /** Buffer for the bucket's local gradients. A Uint16Array holds bfloat16. */
  outgoing(bucket: number): Data;
  /** Starts the bucket's all-reduce. All ranks must submit their buckets in the same order. */
  submit(bucket: number): void;
  /** Sets the order of the buckets that are submitted from now on. All ranks must call it before the same bucket. */
  setOrder(order: Order): void;
  /** Blocks until the bucket is reduced. Returns the wait in seconds. Throws `AllReduceError`. */
  await(bucket: number): number;
  /**
   * Returns the gradients summed over all ranks. The result shares memory with `outgoing`, so read the result before
   * writing to `outgoing` again.
   */
  reduced(bucket: number): Data;
  /** Timing of the bucket's last all-reduce, or undefined if there was none. */
  transfer(bucket: number): Transfer | undefined;
}
