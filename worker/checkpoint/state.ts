import type { StateTensor } from '../graph/saved-model.ts';
import type { EarlyStoppingState } from '../validation/early-stopping.ts';
import type { Convolutions } from './convolutions.ts';

/**
 * Everything that a restarted training needs: the number of steps done, from which the place in the data follows, and
 * all tensors.
 */
export interface TrainingState {
  step: number;
  tensors: readonly StateTensor[];
  /** On a GPU, how convolutions are computed. With this a restarted training gets the same bits. */
  convolutions?: Convolutions | undefined;
  /** How good the models of the training were so far. Only rank 0 knows. */
  earlyStopping?: EarlyStoppingState | undefined;
  /** Weights that training does not change. A state on its way from the compute thread has none, since they are known already. */
  frozen?: readonly StateTensor[];
}
