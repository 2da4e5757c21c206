import { type ShuffledCut, shuffledCutOf } from '../engine/shuffled-cut.ts';
import { ProgramError } from '../errors/program-error.ts';
import type { Batch, BatchData, Dataset } from '../program/define.ts';
import { withMathRandom } from '../program/seeded-random.ts';

import { readerOf } from './item-reader.ts';
import { checksumOf } from './opened-inputs.ts';
import { readInOrder } from './read-in-order.ts';
import { copyOfBatch, gather, isMapStyle } from './samples.ts';

/*
 * `data` and `validation.data` get the same numbers from Math.random, so that both can shuffle a copy of the samples
 * and take their part of it. This module finds the programs for which that would validate on training samples.
 */

export class ValidationLeakError extends ProgramError {}

/** How `validation.data` must be called. */
export interface ValidationDraw {
  /** The random numbers that it gets: those of `data`, or its own. */
  stream: 'data' | 'validation';
  /**
   * False if each call returns its samples in another order, or if the checks have reordered the training samples. Two
   * threads would then disagree on their indices.
   */
  isRepeatable: boolean;
}

export const usualDraw: ValidationDraw = { stream: 'data', isRepeatable: true };

export interface RandomValidation {
  /** The result of the first call of `validation.data`, which has drawn from Math.random. A stream is consumed. */
  first: Dataset;
  callAgain: (stream: ValidationDraw['stream']) => Promise<Dataset>;
  /** The training data, in a form that can be read without harm. Undefined unless `data` has drawn numbers too. */
  training: Dataset | undefined;
  /** Calls `data` once more, for its side effects. */
  callTrainingAgain: () => Promise<unknown>;
}

/** Throws {@link ValidationLeakError} if `validation.data` returns other samples in each call. */
export async function chooseValidationDraw(validation: RandomValidation): Promise<ValidationDraw> {
  const { first, callAgain, training } = validation;
  const leading = await leadingInputs(first);
  const second = await callAgain('data');
  const isRepeatable = checksumsOf(leading) === checksumsOf(await leadingInputs(second));
  if (!isRepeatable && (await contentOf(await callAgain('data'))) !== (await contentOf(await callAgain('data')))) {
    throw new ValidationLeakError(
      'badData',
      'validation.data returns other samples each time that it is called, so it validates on training samples if data splits the same array; do not shuffle a shared array in place, but a copy, as in const rows = [...allRows] in both functions, or split with randomSplit',
    );
  }
  const probes = leading.slice(0, training?.numSamples);
  const values = probes.reduce((sum, { length }) => sum + length, 0);
  if (training === undefined) return { stream: 'data', isRepeatable };
  const share = await shareIn(training, probes);
  let isTrainingReordered = false;
  if (share > 0 && isRepeatable) {
    // The check calls `data` again, which reorders a dataset that reads from an array that it shuffles in place.
    const before = checksumsOf(await leadingInputs(training));
    await rejectShuffleInData(validation, leading);
    isTrainingReordered = before !== checksumsOf(await leadingInputs(training));
  }
  const kept: ValidationDraw = { stream: 'data', isRepeatable: isRepeatable && !isTrainingReordered };
  if (values < minComparedValues || share < 1) return kept;
  // The validation samples are training samples. If they still are with other random numbers, the numbers only select
  // them, and the program means it. Otherwise the numbers generate them, and validation needs numbers of its own.
  const others = await leadingInputs(await callAgain('validation'));
  return (await shareIn(training, others)) < 0.25 ? { ...kept, stream: 'validation' } : kept;
}

/**
 * Throws {@link ValidationLeakError} if `validation.data` draws from an array that `data` shuffles in place.
 * The same random numbers then give the two functions different orders.
 */
async function rejectShuffleInData(
  { callAgain, callTrainingAgain }: RandomValidation,
  leading: readonly BatchData[],
): Promise<void> {
  const drawsSamples = (await contentOf(await callAgain('data'))) !== (await contentOf(await callAgain('validation')));
  if (!drawsSamples) return;
  await callTrainingAgain();
  if (checksumsOf(leading) === checksumsOf(await leadingInputs(await callAgain('data')))) return;
  throw new ValidationLeakError(
    'badData',
    'data shuffles an array in place from which validation.data then draws, so validation would measure training samples; shuffle a copy, as in const rows = [...allRows] in both functions, or split with randomSplit',
  );
}

/** Throws {@link ValidationLeakError} if two `tf.data` datasets are the parts of a shuffle whose order is not fixed. */
export function rejectReshuffledSplit(training: Dataset, validation: Dataset): void {
  const cuts = [training, validation].map(shuffledCutOf);
  if (cuts.includes(undefined) || !cuts.some((cut) => cut?.by === 'skip')) return;
  const [{ fixedOrder }, other] = cuts as [ShuffledCut, ShuffledCut];
  if (fixedOrder !== undefined && fixedOrder === other.fixedOrder) return;
  throw new ValidationLeakError(
    'badData',
    "validation.data and data split a dataset with take and skip after a shuffle whose order changes, so validation would measure training samples; fix the order in both with shuffle(bufferSize, 'a seed', false), or split before the shuffle",
  );
}

const probedSamples = 16;
/** Fewer input values than this may be equal by chance. */
const minComparedValues = 16;
/** Limits on the search for validation samples in the training data, which delays the job's start. */
const maxSearched = { reads: 20_000, values: 4 << 20 };

const arraysOf = (part: Batch['y']): BatchData[] => (ArrayBuffer.isView(part) ? [part] : Object.values(part ?? {}));
const checksumsOf = (inputs: readonly BatchData[]) => inputs.map(checksumOf).join();

/** Reads with seeded numbers, so that random augmentation gives the same values each time. */
async function seeded<T>(read: () => Promise<T>): Promise<T> {
  return (await withMathRandom(0, 'probe', read)).value;
}

/** The first input of each of the first samples, elements or batches. */
function leadingInputs(dataset: Dataset): Promise<BatchData[]> {
  return seeded(async () => {
    if (isMapStyle(dataset) && !('getItem' in dataset)) {
      const length = Math.min(dataset.numSamples, probedSamples);
      return Array.from({ length }, (_, index) => arraysOf(gather(dataset, [index]).x)[0]!);
    }
    const inputs: BatchData[] = [];
    for await (const batch of readInOrder('validation.data', dataset)) {
      if (batch !== undefined) inputs.push(...arraysOf(copyOfBatch(batch).x).slice(0, 1));
      if (inputs.length === probedSamples) break;
    }
    return inputs;
  });
}

/** The fraction of `probes` that the start of `dataset` has among its inputs. Arrays in memory are searched in full. */
function shareIn(dataset: Dataset, probes: readonly BatchData[]): Promise<number> {
  return seeded(async () => {
    let missing = probes;
    let reads = 0;
    let values = 0;
    for await (const batch of readInOrder('data', dataset)) {
      const [inputs] = arraysOf(batch?.x);
      if (inputs !== undefined) missing = missing.filter((probe) => !overlaps(inputs, probe));
      reads += 1;
      values += inputs?.length ?? 0;
      // If none is found at once, only shuffled synthetic samples could follow, and those never need to be awaited.
      const isHopeless = reads >= probedSamples && missing.length === probes.length && isAsync(dataset);
      if (missing.length === 0 || isHopeless || reads >= maxSearched.reads || values >= maxSearched.values) break;
    }
    return 1 - missing.length / probes.length;
  });
}

function isAsync(dataset: Dataset): boolean {
  return isMapStyle(dataset) && 'getItem' in dataset && readerOf(dataset).isAsync;
}

/** Whether the shorter array is one of the equal parts of the longer one, such as a sample of a batch. */
function overlaps(a: BatchData, b: BatchData): boolean {
  const [part, whole] = a.length < b.length ? [a, b] : [b, a];
  for (let start = 0; part.length > 0 && start + part.length <= whole.length; start += part.length) {
    let at = 0;
    while (at < part.length && part[at] === whole[start + at]) at++;
    if (at === part.length) return true;
  }
  return false;
}

const greatestCommonDivisor = (a: number, b: number): number => (b === 0 ? a : greatestCommonDivisor(b, a % b));

/** A checksum of all samples that depends neither on their order nor on how they are grouped into batches. */
function contentOf(dataset: Dataset): Promise<number> {
  return seeded(async () => {
    let sum = 0;
    for await (const batch of readInOrder('validation.data', dataset)) {
      const arrays = [...arraysOf(batch?.x), ...arraysOf(batch?.y)];
      // The size of a sample is unknown here, but this many equal parts of each array never span two samples.
      const parts = arrays.map(({ length }) => length).reduce(greatestCommonDivisor, 0);
      for (const array of arrays) {
        const partLength = array.length / parts;
        for (let start = 0; start < array.length; start += partLength)
          sum = (sum + checksumOf(array.subarray(start, start + partLength))[1]) % 2 ** 32;
      }
    }
    return sum;
  });
}
