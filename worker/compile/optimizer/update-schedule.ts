import type { TrainingState } from '../../checkpoint/state.ts';
import type { OptimizerOptions } from '../../program/define.ts';
import type { LearningRate } from '../../program/optimizer.ts';
import { callProgram, ProgramError, textOf } from '../../program/program-error.ts';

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

/** Without a count of the updates before `start`, their windows are taken to have the same size. */
export function updatesAfter(steps: number, start: Start, windowSteps: number): number {
  return (start.updates ?? Math.ceil(start.step / windowSteps)) + Math.ceil((steps - start.step) / windowSteps);
}

/**
 * The learning rate after `step` of `steps` optimizer updates.
 * @param decayShift see `TrainingState`
 * @throws ProgramError if a function returns an invalid rate
 */
export function learningRateAt(rate: LearningRate, step: number, steps: number, decayShift = 0): number {
  if (typeof rate === 'number') return rate;
  if (typeof rate === 'function') {
    const returned: unknown = callProgram('learningRate', () => rate(step));
    if (typeof returned === 'number' && Number.isFinite(returned) && returned >= 0) return returned;
    const problem = `learningRate must return a number of at least 0; for step ${step} it returned ${textOf(returned)}`;
    throw new ProgramError('badOptimizer', problem);
  }
  const { peak, decay, totalSteps = steps, end = 0, warmupRatio = 0 } = rate;
  const { warmupSteps = Math.ceil(warmupRatio * totalSteps) } = rate;
  // A decay that was shifted has begun, even if the share of a longer job would still be warming up.
  if (step < warmupSteps && decayShift === 0) return (peak * (step + 1)) / warmupSteps;
  if (decay === undefined) return peak;
  if (typeof decay === 'object') return peak * decay.gamma ** decay.milestones.filter((at) => at <= step).length;
  const decayStart = warmupSteps + decayShift;
  const share = step >= totalSteps && step > decayStart ? 1 : (step - decayStart) / (totalSteps - decayStart || 1);
  const left = decay === 'linear' ? 1 - share : (1 + Math.cos(Math.PI * share)) / 2;
  return end + (peak - end) * left;
}
