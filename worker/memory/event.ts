import type { ValueId } from '../graph/graph.ts';

/** An optimizer pass over a gradient. `update` changes the variable; `gradientNorm` computes the norm to clip by. */
export type Pass = 'gradientNorm' | 'update';

export interface Passes {
  /** Passes over all trainable variables before any is updated. */
  all: readonly Pass[];
  /** Passes over each variable, ending with its update. */
  perVariable: readonly Pass[];
}

/** One operation of the compute thread. Events are serializable and refer to graph entries and buckets by index. */
export type Event =
  /** Uploads one tensor of the batch, or of its micro-batch with this index. */
  | { kind: 'feed'; feed: number; value: ValueId; microBatch?: number }
  /** Samples a random input for this step. */
  | { kind: 'sampleRandom'; randomInput: number; value: ValueId }
  /** Uploads the keys from which a segment generates these random inputs. */
  | { kind: 'randomKeys'; randomInputs: readonly number[]; value: ValueId }
  /** Uploads the learning rate and related scalars of this step or, if `isDeferred`, of the previous one. */
  | { kind: 'optimizerScalars'; value: ValueId; isDeferred: boolean }
  /** Makes the thread or GPU stream wait for a bucket of the previous step or, with `isCurrent`, of this step. */
  | { kind: 'await'; bucket: number; isCurrent?: true }
  /** Applies a slice of the reduced bucket to a trainable variable in place, starting at element `first`. */
  | { kind: 'update'; pass: Pass; variable: number; first: number; bucket: number; offset: number; length: number }
  /** Applies the local gradient to a variable in place, without an all-reduce. */
  | { kind: 'apply'; pass: Pass; variable: number; value: ValueId }
  /** Overwrites an assigned variable with its mean across ranks, starting at element `first`. */
  | { kind: 'average'; variable: number; first: number; bucket: number; offset: number; length: number }
  /** Applies the variable's weight constraint after an update. */
  | { kind: 'constrain'; variable: number }
  /** Stores the running gradient total `value` in its accumulator, or zeroes the accumulator if `isLast` is set. */
  | { kind: 'accumulate'; variable: number; value: ValueId; isLast: boolean }
  /** Copies buckets that were all-reduced on the host back into their gradient buffer. */
  | { kind: 'copyBack'; value: ValueId; buckets: readonly number[]; isCurrent?: true }
  /** Runs a node. It belongs to the previous step's update if `isDeferred` is set, or if its role is `update`. */
  | { kind: 'run'; node: number; isDeferred?: true }
  /** Copies a slice of a final local gradient, starting at `first`, into the bucket. A GPU needs no copy. */
  | {
      kind: 'markReady';
      value: ValueId;
      first: number;
      bucket: number;
      offset: number;
      length: number;
      isDeferred?: true;
    }
  /** Starts the all-reduce of a complete bucket. With `isDeferred`, this belongs to the previous step's update. */
  | { kind: 'submit'; bucket: number; isDeferred?: true }
  /** Copies a value to the host. */
  | { kind: 'read'; value: ValueId }
  /** Frees one value. Its buffer is freed with the last alias. */
  | { kind: 'free'; value: ValueId };

/** Any event but `free`. A step is planned as actions, and liveness analysis then inserts the frees. */
export type Action = Exclude<Event, { kind: 'free' }>;

/** Events in order, with the engine's live bytes after each. */
export interface Schedule {
  events: readonly Event[];
  liveBytes: readonly number[];
}
