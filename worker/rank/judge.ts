import type { TrainingState } from '../checkpoint/state.ts';
import type { ValidationDecision } from '../membership/generated/control.ts';
import { type EarlyStoppingState, judge } from '../validation/early-stopping.ts';
import type { Monitor } from '../validation/monitor.ts';

/** Rank 0's record of how good the models of a training were so far. */
export class Judge {
  #monitor: Monitor | undefined;
  #earlyStopping: EarlyStoppingState | undefined;

  /** Call before the training starts; `earlyStopping` is that of the state that it starts from. */
  begin(monitor: Monitor | undefined, earlyStopping: EarlyStoppingState | undefined): void {
    this.#monitor = monitor;
    this.#earlyStopping = earlyStopping;
  }

  /** Decides what all ranks do after all validation samples were measured. */
  judge(step: number, metrics: Readonly<Record<string, number>>): ValidationDecision {
    if (this.#monitor === undefined) throw new Error('validation samples were measured, and the program has none');
    const value = metrics[this.#monitor.metric] ?? Number.NaN;
    const { earlyStopping, isBest, stopReason } = judge(this.#earlyStopping, { step, value }, this.#monitor);
    this.#earlyStopping = earlyStopping;
    return { step, metrics, isBest, stopReason };
  }

  /** Adds the record to a state, for a training that is resumed from it. */
  after(state: TrainingState): TrainingState {
    return this.#earlyStopping === undefined ? state : { ...state, earlyStopping: this.#earlyStopping };
  }
}
