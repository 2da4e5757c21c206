import type { TrainingState } from '../checkpoint/state.ts';
import type { ValidationDecision } from '../membership/generated/control.ts';
import { type EarlyStoppingState, updateEarlyStopping } from '../validation/early-stopping.ts';
import type { Monitor } from '../validation/monitor.ts';

/** Tracks the best validation result and the early-stopping state. Rank 0 decides, and other ranks follow. */
export class ValidationTracker {
  #monitor: Monitor | undefined;
  #earlyStopping: EarlyStoppingState | undefined;

  /** Call before training starts. `earlyStopping` comes from the restored state. */
  begin(monitor: Monitor | undefined, earlyStopping: EarlyStoppingState | undefined): void {
    this.#monitor = monitor;
    this.#earlyStopping = earlyStopping;
  }

  /** Decides from the global validation metrics whether the model is the best so far and whether to stop. */
  decide(step: number, metrics: Readonly<Record<string, number>>): ValidationDecision {
    if (this.#monitor === undefined)
      throw new Error('received validation metrics, but the program has no validation data');
    const value = metrics[this.#monitor.metric] ?? Number.NaN;
    const { earlyStopping, isBest, stopReason } = updateEarlyStopping(
      this.#earlyStopping,
      { step, value },
      this.#monitor,
    );
    this.#earlyStopping = earlyStopping;
    return { step, metrics, isBest, stopReason };
  }

  /** Attaches the early-stopping state for checkpointing. */
  attachTo<T extends Pick<TrainingState, 'earlyStopping'>>(state: T): T {
    return this.#earlyStopping === undefined ? state : { ...state, earlyStopping: this.#earlyStopping };
  }
}
