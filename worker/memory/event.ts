import type { ValueId } from '../graph/graph.ts';

/** An optimizer pass over a gradient. `update` changes the variable. `gradientNorm` computes the norm for clipping. */
export type Pass = 'gradientNorm' | 'update';

export interface Passes {
  /** The passes that run over all trainable variables before any variable is updated. */
  all: readonly Pass[];
  /** The passes that run for one variable at a time. The last pass is the variable's update. */
  perVariable: readonly Pass[];
}

/** One operation of the compute thread. Events are serializable and refer to graph entries and buckets by index. */
export type Event =
  /** Uploads one tensor of the batch. If `microBatch` is set, uploads only that micro-batch of the tensor. */
  | { kind: 'feed'; feed: number; value: ValueId; microBatch?: number }
  | { kind: 'sampleRandom'; randomInput: number; value: ValueId }
  /** Uploads the PRNG keys that a compiled segment needs to generate `randomInputs`. */
  | { kind: 'randomKeys'; randomInputs: readonly number[]; value: ValueId }
  /** Uploads the learning rate and related scalars. If `isDeferred` is set, they belong to the previous step. */
  | { kind: 'optimizerScalars'; value: ValueId; isDeferred: boolean }
  /** Waits for a bucket's all-reduce from the previous step. If `isCurrent` is set, waits for this step's instead. */
  | { kind: 'await'; bucket: number; isCurrent?: true }
  /** Applies a slice of the reduced bucket to a trainable variable in place, starting at element `first`. */
  | { kind: 'update'; pass: Pass; variable: number; first: number; bucket: number; offset: number; length: number }
  /** Applies the local gradient to a variable in place, without an all-reduce. */
  | { kind: 'apply'; pass: Pass; variable: number; value: ValueId }
  /** Overwrites a variable, such as a moving average, with its mean across ranks, starting at element `first`. */
  | { kind: 'average'; variable: number; first: number; bucket: number; offset: number; length: number }
  | { kind: 'constrain'; variable: number }
  /** Stores the gradient sum `value` in its accumulator. If `isLast` is set, zeroes the accumulator instead. */
  | { kind: 'accumulate'; variable: number; value: ValueId; isLast: boolean }
  /** Copies buckets that were all-reduced on the host back into their gradient buffer. */
  | { kind: 'copyBack'; value: ValueId; buckets: readonly number[]; isCurrent?: true }
  /** Runs a node. If `isDeferred` is set or the node's role is `update`, the node is part of the previous update. */
  | { kind: 'run'; node: number; isDeferred?: true }
  /** Copies a slice of a finished local gradient into the bucket, starting at element `first`. A GPU needs no copy. */
  | {
      kind: 'markReady';
      value: ValueId;
      first: number;
      bucket: number;
      offset: number;
      length: number;
      isDeferred?: true;
    }
  /** Starts the all-reduce of a full bucket. If `isDeferred` is set, the bucket belongs to the previous update. */
  | { kind: 'submit'; bucket: number; isDeferred?: true }
  | { kind: 'read'; value: ValueId }
  /** Frees one value. If several values share a buffer, the buffer is freed together with the last value. */
  | { kind: 'free'; value: ValueId };

/** Any event except `free`. A step is first planned as actions. Liveness analysis then inserts the `free` events. */
export type Action = Exclude<Event, { kind: 'free' }>;

/** A sequence of events. `liveBytes[i]` is the memory that the engine has allocated after event i. */
export interface Schedule {
  events: readonly Event[];
  liveBytes: readonly number[];
}
