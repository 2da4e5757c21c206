import type { ValidationOptions } from '../program/define.ts';
import { ProgramError } from '../program/program-error.ts';

export interface Schedule {
  steps: number;
  /** Samples of all ranks' batches of a step. */
  globalBatchSize: number;
  /** Samples of an epoch; undefined if `data` yields batches without end. */
  samples: number | undefined;
  /** Steps between two updates. Weights are measured right after an update. */
  gradientAccumulationSteps: number;
}

/** Throws {@link ProgramError} if `everyEpochs` is set but the number of samples is not known. */
export function checkEpochs(
  { everyEpochs }: Pick<ValidationOptions, 'everyEpochs'>,
  samples: number | undefined,
): void {
  if (everyEpochs === undefined || samples !== undefined) return;
  const why =
    'validation.everyEpochs needs to know how many samples an epoch has, which batches and datasets do not say';
  throw new ProgramError('notAProgram', `${why}; return { numSamples, x, y } from data, or give everySteps instead`);
}

/** Returns whether validation samples are measured after a step: after the last one, and as `everySteps` or `everyEpochs` says. */
export function validationSchedule(
  { everySteps, everyEpochs }: Pick<ValidationOptions, 'everySteps' | 'everyEpochs'>,
  { steps, globalBatchSize, samples, gradientAccumulationSteps }: Schedule,
): (step: number) => boolean {
  const countBy = (step: number): number => {
    if (everySteps !== undefined) return Math.floor(step / everySteps);
    if (everyEpochs === undefined || samples === undefined) return 0;
    return Math.floor((step * globalBatchSize) / (everyEpochs * samples));
  };
  return (step) => step === steps || countBy(step) > countBy(Math.max(0, step - gradientAccumulationSteps));
}
