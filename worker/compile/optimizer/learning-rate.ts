import { callProgram, ProgramError, textOf } from '../../errors/program-error.ts';
import type { LearningRate, LearningRateSchedule } from '../../program/optimizer.ts';

/**
 * Returns the learning rate of the zero-based `step`, out of `steps` in total.
 * @param decayShift moves the start of the decay by this many steps. See `TrainingState`.
 * @throws ProgramError if `rate` is a function and returns an invalid value
 */
export function learningRateAt(rate: LearningRate, step: number, steps: number, decayShift = 0): number {
  if (typeof rate === 'number') return rate;
  if (typeof rate === 'function') {
    const returned: unknown = callProgram('learningRate', () => rate(step));
    if (typeof returned === 'number' && Number.isFinite(returned) && returned >= 0) return returned;
    const problem = `learningRate must return a number of at least 0; for step ${step} it returned ${textOf(returned)}`;
    throw new ProgramError('badOptimizer', problem);
  }
  const { peak, decay, totalSteps = steps, end = 0 } = rate;
  const warmupSteps = warmupStepsOf(rate, steps);
  // A nonzero `decayShift` means that the decay has begun. Do not warm up again, even if `warmupSteps` has grown.
  if (step < warmupSteps && decayShift === 0) return (peak * step) / warmupSteps;
  if (decay === undefined) return peak;
  if (typeof decay === 'object') return peak * decay.gamma ** decay.milestones.filter((at) => at <= step).length;
  const decayStart = warmupSteps + decayShift;
  const share = step >= totalSteps && step > decayStart ? 1 : (step - decayStart) / (totalSteps - decayStart || 1);
  const left = decay === 'linear' ? 1 - share : (1 + Math.cos(Math.PI * share)) / 2;
  return end + (peak - end) * left;
}

function warmupStepsOf({ warmupSteps, warmupRatio = 0, totalSteps }: LearningRateSchedule, steps: number): number {
  return warmupSteps ?? Math.ceil(warmupRatio * (totalSteps ?? steps));
}

/** Lists a warning if a job of `steps` steps ends before its warmup does. `steps` is undefined if it is not known. */
export function warmupWarnings(rate: LearningRate, steps: number | undefined): string[] {
  if (typeof rate !== 'object' || !steps) return [];
  const warmupSteps = warmupStepsOf(rate, steps);
  if (warmupSteps <= steps) return [];
  const highestRate = Number(learningRateAt(rate, steps - 1, steps).toPrecision(3));
  const problem = `the warmup takes ${warmupSteps} steps, but the job has only ${steps}, so the learning rate reaches only ${highestRate} of ${rate.peak}`;
  return [`${problem}; shorten the warmup, or train for longer`];
}
