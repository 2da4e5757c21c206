import { generator } from '../engine/random.ts';
import { mapBatch } from '../graph/example.ts';
import { dataOf } from '../graph/loss/objective.ts';
import type { ArrayDataset, Batch, BatchData, DataContext, Dataset, IndexedDataset } from '../program/define.ts';
import { permutation } from '../program/permutation.ts';
import { ProgramError, textOf } from '../program/program-error.ts';

/** Whether a program's `data` returned a map-style dataset rather than a stream of batches. */
export function isMapStyle(dataset: Dataset): dataset is ArrayDataset | IndexedDataset {
  const streamKeys = [Symbol.iterator, Symbol.asyncIterator, 'iterator'];
  return (
    typeof dataset === 'object' &&
    dataset !== null &&
    'numSamples' in dataset &&
    !streamKeys.some((key) => key in dataset)
  );
}

/** The number of samples per epoch, if the data declares it. Throws {@link ProgramError} if it is invalid. */
export function datasetSize(data: Dataset): number | undefined {
  const { numSamples: size } = data as Partial<ArrayDataset>;
  if (size === undefined || (Number.isInteger(size) && size > 0)) return size;
  throw new ProgramError('badBatch', `data declares ${textOf(size)} samples; that must be a positive integer`);
}

/**
 * Yields batches indefinitely. Each epoch has every sample once, in an order derived from the seed. Global batches do
 * not depend on the world size. Throws {@link ProgramError} if an array's length is not a multiple of `numSamples`.
 */
export async function* batchesOfSamples(
  data: ArrayDataset | IndexedDataset,
  {
    rank,
    worldSize,
    batchSize,
    seed,
    startSample,
  }: Pick<DataContext<unknown>, 'rank' | 'worldSize' | 'batchSize' | 'seed' | 'startSample'>,
): AsyncGenerator<Batch, never, undefined> {
  const { numSamples } = data;
  checkLengths(data);
  let pass = -1;
  let order = new Uint32Array();
  const sampleAt = (position: number): number => {
    const epoch = Math.floor(position / numSamples);
    if (epoch !== pass) order = permutation(numSamples, seed, epoch);
    pass = epoch;
    return order[position % numSamples] as number;
  };
  for (let first = startSample + rank * batchSize; ; first += worldSize * batchSize) {
    yield await batchOfSamples(
      data,
      Array.from({ length: batchSize }, (_, i) => sampleAt(first + i)),
      { seed, first },
    );
  }
}

/**
 * Throws {@link ProgramError} if `batch` has keys that would be silently ignored, such as a misspelled `sampleWeight`.
 */
export function rejectUnknownKeys(
  what: string,
  batch: object,
  known: readonly string[] = ['x', 'y', 'sampleWeight'],
): void {
  const others = Object.keys(batch).filter((name) => !known.includes(name));
  if (others.length === 0) return;
  throw new ProgramError('badBatch', `${what} has ${others.join(', ')}; it can have ${known.join(', ')}`);
}

/**
 * Gathers the samples with the given indices. `first` is the batch's offset in the global sample stream. It seeds the
 * random generator passed to `getItem`, which makes augmentation independent of the world size and of restarts.
 */
export async function batchOfSamples(
  data: ArrayDataset | IndexedDataset,
  chosen: readonly number[],
  { seed, first }: { seed: number; first: number },
): Promise<Batch> {
  if ('getItem' in data) {
    return joined(
      await Promise.all(chosen.map(async (index, i) => data.getItem(index, generator(seed, first + i, 1)))),
    );
  }
  return mapBatch(data, (all) => {
    const size = all.length / data.numSamples;
    const batch = emptyLike(all, size * chosen.length);
    chosen.forEach((sample, i) => batch.set(all.subarray(sample * size, (sample + 1) * size), i * size));
    return batch;
  });
}

/** Concatenates single-sample batches. */
function joined(parts: readonly Batch[]): Batch {
  const wrong = parts.find((part) => typeof part?.x !== 'object');
  if (wrong !== undefined) throw new ProgramError('badBatch', `getItem must return { x, y }, not ${textOf(wrong)}`);
  for (const part of parts) rejectUnknownKeys('the result of getItem', part);
  return mapBatch(parts[0] as Batch, (first, feed) => {
    const arrays = parts.map((part) => dataOf(part, feed) ?? emptyLike(first, 0));
    const all = emptyLike(
      first,
      arrays.reduce((sum, { length }) => sum + length, 0),
    );
    let filled = 0;
    for (const array of arrays) {
      all.set(array, filled);
      filled += array.length;
    }
    return all;
  });
}

const emptyLike = (array: BatchData, length: number): BatchData =>
  array instanceof Int32Array ? new Int32Array(length) : new Float32Array(length);

/** Throws {@link ProgramError} if the samples are plain arrays or tensors instead of typed arrays. */
function checkTypedArrays({ x, y, sampleWeight }: ArrayDataset): void {
  const isArray = (part: unknown) =>
    ArrayBuffer.isView(part) ||
    (typeof part === 'object' && part !== null && Object.values(part).every((each) => ArrayBuffer.isView(each)));
  const wrong = Object.entries({
    x,
    ...(y !== undefined && { y }),
    ...(sampleWeight !== undefined && { sampleWeight }),
  })
    .filter(([, part]) => !isArray(part))
    .map(([name]) => name);
  if (wrong.length === 0) return;
  const advice = 'convert a list with Float32Array.from(list.flat()) and a tensor with await tensor.data()';
  throw new ProgramError(
    'badBatch',
    `data must return ${wrong.join(' and ')} as a Float32Array or an Int32Array, row by row; ${advice}`,
  );
}

function checkLengths(data: ArrayDataset | IndexedDataset): void {
  const { numSamples } = data;
  if (!('getItem' in data)) rejectUnknownKeys('the result of data', data, ['numSamples', 'x', 'y', 'sampleWeight']);
  const problems: string[] = [];
  if (!('getItem' in data)) {
    checkTypedArrays(data);
    mapBatch(data, (array, { part, name }) => {
      if (array.length === 0 || array.length % numSamples !== 0)
        problems.push(`${part === name ? part : `${part}.${name}`} has ${array.length} numbers`);
      return array;
    });
  }
  if (Number.isInteger(numSamples) && numSamples > 0 && problems.length === 0) return;
  throw new ProgramError(
    'badBatch',
    `data declares ${numSamples} samples, but ${problems.join(', ') || 'that is not a positive integer'}`,
  );
}
