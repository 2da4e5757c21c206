import type { WorkerConfig } from '@hayate/crds/worker-config.ts';
import { ConfigurationError } from '../errors/program-error.ts';
import { formatCount, formatEpochs, formatInteger } from '../format.ts';

export type Length = Pick<WorkerConfig['training'], 'steps' | 'epochs' | 'globalBatchSize'>;

const maxSteps = 2 ** 31 - 1;

/** Returns epochs × datasetSize, rounded so that 0.07 × 100 = 7.000000000000001 does not add a step. */
export const samplesOfEpochs = (epochs: number, datasetSize: number) => Number((epochs * datasetSize).toPrecision(15));

/**
 * The number of steps of a job: `steps`, or ⌈epochs × datasetSize / globalBatchSize⌉. Batches are always full and span
 * epoch boundaries, so the count is rounded up once, not once per epoch.
 * @param datasetSize training samples of all ranks; undefined if the program does not declare it
 * @param start the state that training resumes from, which may have been trained with another batch size. Its
 * `samples` is a position in the current data. See `resumedCounters`.
 * @throws ConfigurationError if `epochs` is set and the size is unknown, or the count exceeds 32 bits
 */
export function totalSteps(
  { steps, epochs = 1, globalBatchSize }: Length,
  datasetSize: number | undefined,
  { step, samples = step * globalBatchSize }: { step: number; samples?: number | undefined } = { step: 0 },
): number {
  if (steps !== undefined) return steps;
  if (datasetSize === undefined) {
    throw new ConfigurationError([
      "training.epochs needs the size of the dataset, but the program's data returns a stream of unknown length",
      'set training.steps instead, or declare the size: return Object.assign(stream, { numSamples: 50_000 })',
    ]);
  }
  const total = step + Math.ceil((samplesOfEpochs(epochs, datasetSize) - samples) / globalBatchSize);
  if (total <= maxSteps) return total;
  throw new ConfigurationError([`training.epochs amounts to ${total} steps, more than ${maxSteps}; lower it`]);
}

/** The epochs that `steps` amount to. Undefined if the job sets `epochs` or only evaluates, or the size is unknown. */
export function epochsOfSteps({ steps, globalBatchSize }: Length, datasetSize: number | undefined): number | undefined {
  if (!steps || datasetSize === undefined) return undefined;
  return (steps * globalBatchSize) / datasetSize;
}

/** Returns the message about the data that gives {@link epochsOfSteps}, if there are such epochs. */
export function epochsMessages(training: Length, datasetSize: number | undefined): string[] {
  const epochs = epochsOfSteps(training, datasetSize);
  if (epochs === undefined) return [];
  const { steps, globalBatchSize } = training;
  const length = `${formatCount(steps!, 'step')} with a batch size of ${formatInteger(globalBatchSize)}`;
  const verb = steps === 1 ? 'is' : 'are';
  return [`training data: ${length} ${verb} ${formatEpochs(epochs)} of ${formatCount(datasetSize!, 'sample')}`];
}
