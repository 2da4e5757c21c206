import type { TrainingState } from '../checkpoint/state.ts';
import type { Judged } from '../membership/generated/control.ts';
import type { Monitor } from '../validation/monitor.ts';
import { judge, type Standing } from '../validation/standing.ts';

/** Rank 0's record of how good the models of a training were so far. */
export class Judge {
  #monitor: Monitor | undefined;
  #standing: Standing | undefined;

  /** Call before the training starts; `standing` is that of the state that it starts from. */
  begin(monitor: Monitor | undefined, standing: Standing | undefined): void {
    this.#monitor = monitor;
    this.#standing = standing;
  }

  /** Decides what all ranks do after all held-out samples were measured. */
  judge(step: number, metrics: Readonly<Record<string, number>>): Judged {
    if (this.#monitor === undefined) throw new Error('held-out samples were measured, and the program has none');
    const value = metrics[this.#monitor.metric] ?? Number.NaN;
    const { standing, isBest, ending } = judge(this.#standing, { step, value }, this.#monitor);
    this.#standing = standing;
    return { step, metrics, isBest, ending };
  }

  /** Adds the record to a state, for a training that is resumed from it. */
  after(state: TrainingState): TrainingState {
    return this.#standing === undefined ? state : { ...state, standing: this.#standing };
  }
}
