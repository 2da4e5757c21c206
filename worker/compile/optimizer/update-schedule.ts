import type { TrainingState } from '../../checkpoint/state.ts';
import type { OptimizerOptions } from '../../program/define.ts';
import { learningRateAt } from './learning-rate.ts';

type Start = Pick<TrainingState, 'step' | 'updates' | 'decayShift'>;
type Settings = Pick<OptimizerOptions, 'learningRate' | 'gradientAccumulationSteps'>;

/**
 * Maps the zero-based steps (batches) of an attempt to optimizer updates. Accumulation windows begin at the step that
 * the attempt resumes from, because earlier steps may have had windows of another size.
 */
export class UpdateSchedule {
  readonly #settings: Settings;
  readonly #start: Start;
  readonly #steps: number;
  readonly #windowSteps: number;

  /** @param steps the job's total */
  constructor(settings: Settings, start: Start, steps: number) {
    this.#settings = settings;
    this.#start = start;
    this.#steps = steps;
    this.#windowSteps = settings.gradientAccumulationSteps ?? 1;
  }

  /** The zero-based update that uses the gradients of `step`. */
  updateOf(step: number): number {
    return Math.max(0, this.updatesAfter(step + 1) - 1);
  }

  /** The number of updates whose window has begun within the first `steps` steps. */
  updatesAfter(steps: number): number {
    return updatesAfter(steps, this.#start, this.#windowSteps);
  }

  /** The number of steps in the window of `step`, up to and including it. */
  accumulatedSteps(step: number): number {
    return (Math.max(0, step - this.#start.step) % this.#windowSteps) + 1;
  }

  /** The first step after the window of `step`. The job's last window may be short. */
  windowEnd(step: number): number {
    return Math.min(this.#steps, step + 1 + this.#windowSteps - this.accumulatedSteps(step));
  }

  learningRateOf(step: number): number {
    const totalUpdates = this.updatesAfter(this.#steps);
    return learningRateAt(this.#settings.learningRate, this.updateOf(step), totalUpdates, this.#start.decayShift);
  }
}

/** The number of updates after `steps` steps. Without `start.updates`, all earlier windows count as `windowSteps`. */
export function updatesAfter(steps: number, start: Start, windowSteps: number): number {
  return (start.updates ?? Math.ceil(start.step / windowSteps)) + Math.ceil((steps - start.step) / windowSteps);
}
