import type { StateTensor } from '../graph/saved-model.ts';
import type { EarlyStoppingState } from '../validation/early-stopping.ts';

/** The state needed to resume a run. */
export interface TrainingState {
  step: number;
  /** Position in the data: the samples that all ranks have consumed. Absent before the first step. */
  samples?: number | undefined;
  /** Optimizer steps that were skipped for non-finite values. Bias correction excludes them. Absent if 0. */
  skippedSteps?: number | undefined;
  tensors: readonly StateTensor[];
  /** Set on rank 0 only. */
  earlyStopping?: EarlyStoppingState | undefined;
  /** Non-trainable weights. Omitted from the compute thread's snapshots, since the main thread already has them. */
  frozen?: readonly StateTensor[];
}
