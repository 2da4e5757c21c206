import { z } from 'zod';
import type { StateTensor } from '../graph/saved-model.ts';
import type { EarlyStoppingState } from '../program/validation/early-stopping.ts';

/** Where a run is in its data and its learning rate schedule. All ranks have the same values. */
export const counters = z.object({
  /** The number of completed steps. A step is one optimizer update. */
  step: z.int().min(0),
  /**
   * Position in the data: the samples that all ranks have consumed. Absent before the first step. A job with `epochs`
   * moves the position if its number of samples changes. See `resumedCounters`.
   */
  samples: z.int().min(0).optional(),
  /** The number of steps skipped because of NaN or infinity. Adam's bias correction ignores them. Absent if 0. */
  skippedSteps: z.int().min(0).optional(),
  /**
   * An offset, in steps, for the start of the learning rate decay. A resumed job chooses the offset so that its decay
   * continues from the right place, and ends at the new last step. See `continueDecay`. Absent if 0.
   */
  decayShift: z.number().optional(),
  /**
   * The number of sequential readers (streams) whose samples a sharded dataset interleaves. The number stays the same
   * when the job is resized, so that the sample order does not change.
   */
  dataStreams: z.int().min(1).optional(),
});
export type Counters = z.output<typeof counters>;

export function countersOf(state: Counters): Counters {
  const entries = counters.keyof().options.map((name) => [name, state[name]]);
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined)) as Counters;
}

export interface TrainingState extends Counters {
  tensors: readonly StateTensor[];
  /** Only rank 0 loads this state. The other ranks get it from rank 0 before the first step. */
  earlyStopping?: EarlyStoppingState | undefined;
  /** Non-trainable weights. The compute thread does not send them back, because the main thread already has them. */
  frozen?: readonly StateTensor[];
}
