import type { ValueId } from '../graph/graph.ts';

/** A pass of the optimizer over a gradient. `update` changes the variable; the others measure norms that it needs. */
export type Pass = 'gradientNorm' | 'lambNorms' | 'update';

export interface Passes {
  /** Over all trained variables, before the first of them is updated. */
  all: readonly Pass[];
  /** Over one variable; the last is its update. */
  own: readonly Pass[];
}

/** One thing that the compute thread does. Numbers are indices into the graph's lists and bucket ids; plain data. */
export type Event =
  /** Uploads one tensor of the batch. */
  | { kind: 'feed'; feed: number; value: ValueId }
  /** Draws the step's random numbers on the host and uploads them. */
  | { kind: 'draw'; draw: number; value: ValueId }
  /** The compute thread, or the GPU, waits until the bucket's sum has arrived. */
  | { kind: 'await'; bucket: number }
  /** Updates a trained variable in place, from its element `first` on, by its part of the bucket's sum. */
  | { kind: 'update'; pass: Pass; variable: number; first: number; bucket: number; offset: number; length: number }
  /** Updates a variable in place by this rank's own local gradient, where no other rank has one. */
  | { kind: 'apply'; pass: Pass; variable: number; value: ValueId }
  /** Replaces a variable that the program assigns itself, from its element `first` on, by the mean over the ranks. */
  | { kind: 'average'; variable: number; first: number; bucket: number; offset: number; length: number }
  /** Holds a variable that was updated to the constraint of its layer. */
  | { kind: 'constrain'; variable: number }
  /**
   * Stores the gradients of several steps, added up in `value`, in the variable that holds them. Once they are handed
   * over (`isLast`), zeros.
   */
  | { kind: 'accumulate'; variable: number; value: ValueId; isLast: boolean }
  /** Frees the buffer that the bucket was packed into. */
  | { kind: 'release'; bucket: number; elements: number }
  | { kind: 'run'; node: number }
  /** Copies a part of a final local gradient, from its element `first` on, into the bucket. On a GPU `pack` copies. */
  | { kind: 'markReady'; value: ValueId; first: number; bucket: number; offset: number; length: number }
  /** On a GPU: copies all parts of the bucket into a new buffer. */
  | { kind: 'pack'; bucket: number; elements: number }
  /** The bucket is complete. Its exchange with the other ranks begins. */
  | { kind: 'submit'; bucket: number }
  /** Copies a value to the host. */
  | { kind: 'read'; value: ValueId }
  /** Frees one value. Its buffer goes when no alias is left. */
  | { kind: 'free'; value: ValueId };

/** Events that are known before it is known how long each value is needed. */
export type Action = Exclude<Event, { kind: 'free' | 'pack' | 'release' }>;

/** Whether the event changes a variable by a part of a bucket's sum. */
export function consumesReducedGradient(event: Event): event is Extract<Event, { kind: 'update' | 'average' }> {
  return event.kind === 'update' || event.kind === 'average';
}

/** Events in order, with the bytes that are alive on the engine after each of them. */
export interface Schedule {
  events: readonly Event[];
  liveBytes: readonly number[];
}
