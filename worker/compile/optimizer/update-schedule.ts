import type { TrainingState } from '../../checkpoint/state.ts';
import type { OptimizerOptions } from '../../program/define.ts';
import { learningRateAt } from './learning-rate.ts';

type Start = Pick<TrainingState, 'step' | 'updates' | 'decayShift'>;
type Settings = Pick<OptimizerOptions, 'learningRate' | 'gradientAccumulationSteps'>;

/**
 * Maps zero-based steps (batches) to optimizer updates. A window is a run of steps whose gradients are accumulated for
 * one update. The first window starts at the step where training resumed, because the earlier run may have used a
 * different window size.
 */
export class UpdateSchedule {
  readonly #settings: Settings;
  readonly #start: Start;
  readonly #steps: number;
  readonly #windowSteps: number;

  constructor(settings: Settings, start: Start, steps: number) {
    this.#settings = settings;
    this.#start = start;
    this.#steps = steps;
    this.#windowSteps = settings.gradientAccumulationSteps ?? 1;
  }

  /** Returns the zero-based index of the update that uses the gradients of `step`. */
  updateOf(step: number): number {
    return Math.max(0, this.updatesAfter(step + 1) - 1);
  }

  /** Returns the number of optimizer updates in the first `steps` steps. An incomplete window counts as one update. */
  updatesAfter(steps: number): number {
    return updatesAfter(steps, this.#start, this.#windowSteps);
  }

  /** Returns how many steps have accumulated gradients for the current update, including `step`. */
  accumulatedSteps(step: number): number {
    return (Math.max(0, step - this.#start.step) % this.#windowSteps) + 1;
  }

  /** Returns the first step after the accumulation window that contains `step`. The job's last window may be short. */
  windowEnd(step: number): number {
    return Math.min(this.#steps, step + 1 + this.#windowSteps - this.accumulatedSteps(step));
  }

  learningRateOf(step: number): number {
    const totalUpdates = this.updatesAfter(this.#steps);
    return learningRateAt(this.#settings.learningRate, this.updateOf(step), totalUpdates, this.#start.decayShift);
  }
}

/** Counts the updates after `steps` steps. If `start.updates` is unset, assumes that `windowSteps` never changed. */
export function updatesAfter(steps: number, start: Start, windowSteps: number): number {
  return (start.updates ?? Math.ceil(start.step / windowSteps)) + Math.ceil((steps - start.step) / windowSteps);
}
