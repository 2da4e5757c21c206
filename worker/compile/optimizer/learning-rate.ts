import type { LearningRate } from '../../program/optimizer.ts';
import { callProgram, ProgramError, textOf } from '../../program/program-error.ts';

/**
 * The learning rate after `step` of `steps` steps. Throws {@link ProgramError} if a function returns an invalid rate.
 */
export function learningRateAt(rate: LearningRate, step: number, steps: number): number {
  if (typeof rate === 'number') return rate;
  if (typeof rate === 'function') {
    const returned: unknown = callProgram('learningRate', () => rate(step));
    if (typeof returned === 'number' && Number.isFinite(returned) && returned >= 0) return returned;
    const problem = `learningRate must return a number of at least 0; for step ${step} it returned ${textOf(returned)}`;
    throw new ProgramError('badOptimizer', problem);
  }
  const { peak, warmupSteps = 0, decay, totalSteps = steps, end = 0 } = rate;
  if (step < warmupSteps) return (peak * (step + 1)) / warmupSteps;
  if (decay === undefined) return peak;
  if (typeof decay === 'object') return peak * decay.gamma ** decay.milestones.filter((at) => at <= step).length;
  const share = Math.min(1, (step - warmupSteps) / Math.max(1, totalSteps - warmupSteps));
  const left = decay === 'linear' ? 1 - share : (1 + Math.cos(Math.PI * share)) / 2;
  return end + (peak - end) * left;
}
