import { z } from 'zod';
import type { StateTensor } from '../graph/saved-model.ts';
import type { EarlyStoppingState } from '../program/validation/early-stopping.ts';

/** Where a run is in its data and its learning rate schedule. All ranks have the same values. */
export const counters = z.object({
  /** Completed steps, each of one batch. */
  step: z.int().min(0),
  /** Position in the data: the samples that all ranks have consumed. Absent before the first step. */
  samples: z.int().min(0).optional(),
  /** Optimizer updates, including skipped ones. Absent before the first step. */
  updates: z.int().min(0).optional(),
  /** Updates that were skipped for non-finite values. Bias correction excludes them. Absent if 0. */
  skippedSteps: z.int().min(0).optional(),
  /**
   * A new batch size changes the number of updates over which the learning rate decays. The start of the decay is then
   * moved by this many updates, so that the rate does not jump. Absent if 0.
   */
  decayShift: z.number().optional(),
  /** The number of streams that a sharded dataset interleaves. It fixes the order, so it is kept across resizes. */
  dataStreams: z.int().min(1).optional(),
});
export type Counters = z.output<typeof counters>;

/** Picks the counters that are set. */
export function countersOf(state: Counters): Counters {
  const entries = counters.keyof().options.map((name) => [name, state[name]]);
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined)) as Counters;
}

/** The state needed to resume a run. */
export interface TrainingState extends Counters {
  tensors: readonly StateTensor[];
  /** Set on rank 0 only. */
  earlyStopping?: EarlyStoppingState | undefined;
  /** Non-trainable weights. Omitted from the compute thread's copies, since the main thread already has them. */
  frozen?: readonly StateTensor[];
}
