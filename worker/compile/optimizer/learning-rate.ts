import type { LearningRate } from '../../program/optimizer.ts';
import { ofProgram, ProgramError, textOf } from '../../program/program-error.ts';

/** The learning rate after `step` steps, in a job of `steps`. Throws {@link ProgramError} where a function returns no rate. */
export function learningRateAt(rate: LearningRate, step: number, steps: number): number {
  if (typeof rate === 'number') return rate;
  if (typeof rate === 'function') {
    const returned: unknown = ofProgram('learningRate', () => rate(step));
    if (typeof returned === 'number' && Number.isFinite(returned) && returned >= 0) return returned;
    const problem = `learningRate must return a number of at least 0; for step ${step} it returned ${textOf(returned)}`;
    throw new ProgramError('badOptimizer', problem);
  }
  const { start, warmUpSteps = 0, decay, totalSteps = steps, end = 0 } = rate;
  if (step < warmUpSteps) return (start * (step + 1)) / warmUpSteps;
  if (decay === undefined) return start;
  if (typeof decay === 'object') return start * decay.factor ** decay.steps.filter((at) => at <= step).length;
  const share = Math.min(1, (step - warmUpSteps) / Math.max(1, totalSteps - warmUpSteps));
  const left = decay === 'linear' ? 1 - share : (1 + Math.cos(Math.PI * share)) / 2;
  return end + (start - end) * left;
}
