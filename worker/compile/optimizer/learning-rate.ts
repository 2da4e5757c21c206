import { callProgram, ProgramError, textOf } from '../../errors/program-error.ts';
import type { LearningRate } from '../../program/optimizer.ts';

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
  const { peak, decay, totalSteps = steps, end = 0, warmupRatio = 0 } = rate;
  const { warmupSteps = Math.ceil(warmupRatio * totalSteps) } = rate;
  // A nonzero `decayShift` means that the decay has begun. Do not warm up again, even if `warmupSteps` has grown.
  if (step < warmupSteps && decayShift === 0) return (peak * step) / warmupSteps;
  if (decay === undefined) return peak;
  if (typeof decay === 'object') return peak * decay.gamma ** decay.milestones.filter((at) => at <= step).length;
  const decayStart = warmupSteps + decayShift;
  const share = step >= totalSteps && step > decayStart ? 1 : (step - decayStart) / (totalSteps - decayStart || 1);
  const left = decay === 'linear' ? 1 - share : (1 + Math.cos(Math.PI * share)) / 2;
  return end + (peak - end) * left;
}

/** Returns a warning if a job of `steps` steps ends before its warmup does. */
export function warmupProblem(rate: LearningRate, steps: number): string | undefined {
  if (typeof rate !== 'object' || steps === 0) return undefined;
  const { warmupSteps = Math.ceil((rate.warmupRatio ?? 0) * (rate.totalSteps ?? steps)) } = rate;
  if (warmupSteps <= steps) return undefined;
  const highestRate = Number(learningRateAt(rate, steps - 1, steps).toPrecision(3));
  return (
    `the warmup takes ${warmupSteps} steps, but the job has only ${steps}, so the learning rate reaches only ` +
    `${highestRate} of ${rate.peak}; shorten the warmup, or train for longer`
  );
}
