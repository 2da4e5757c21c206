import { ProgramError } from '../../errors/program-error.ts';
import type { ValidationOptions } from '../define.ts';

export interface ScheduleInputs {
  steps: number;
  globalBatchSize: number;
  /** Samples per epoch, or undefined if the program does not declare it. */
  samples: number | undefined;
  /** The step and sample count that training resumes from. The earlier steps may have used a different batch size. */
  start?: { step: number; samples?: number | undefined };
}

/** Throws {@link ProgramError} if `everyEpochs` is set but the number of samples is not known. */
export function checkEpochs(
  { everyEpochs }: Pick<ValidationOptions, 'everyEpochs'>,
  samples: number | undefined,
): void {
  if (everyEpochs === undefined || samples !== undefined) return;
  const why = 'validation.everyEpochs needs the size of the dataset, but data returns a stream of unknown length';
  throw new ProgramError('notAProgram', `${why}; return { numSamples, x, y } from data, or give everySteps instead`);
}

/** Returns a function that tells whether to validate after a given step. Validation always runs after the last step. */
export function validationSchedule(
  { everySteps, everyEpochs }: Pick<ValidationOptions, 'everySteps' | 'everyEpochs'>,
  { steps, globalBatchSize, samples, start }: ScheduleInputs,
): (step: number) => boolean {
  const offset = start?.samples === undefined ? 0 : start.samples - start.step * globalBatchSize;
  const countBy = (step: number): number => {
    if (everySteps !== undefined) return Math.floor(step / everySteps);
    if (everyEpochs === undefined || samples === undefined) return 0;
    return Math.floor(Math.max(0, offset + step * globalBatchSize) / (everyEpochs * samples));
  };
  return (step) => step === steps || countBy(step) > countBy(Math.max(0, step - 1));
}
