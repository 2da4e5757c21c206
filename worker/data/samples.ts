import { generator } from '../engine/random.ts';
import { ProgramError, type ProgramErrorCode, quotationOf, textOf } from '../errors/program-error.ts';
import { mapBatch } from '../graph/example.ts';
import { dataOf } from '../graph/loss/objective.ts';
import type { ArrayDataset, Batch, BatchData, DataContext, Dataset, IndexedDataset } from '../program/define.ts';
import { permutation } from '../program/permutation.ts';
import { isPixels } from '../program/pixels.ts';
import { type ItemReader, readerOf } from './item-reader.ts';
import { SampleError, type SkipBudget } from './sample-error.ts';
import { dataScope } from './scope.ts';

export type DataPart = 'data' | 'validation.data';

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

/** Returns the number of samples per epoch, if declared. Throws {@link ProgramError} if that number is invalid. */
export function datasetSize(data: Dataset): number | undefined {
  const { numSamples: size } = data as Partial<ArrayDataset>;
  if (size === undefined || (Number.isInteger(size) && size > 0)) return size;
  throw new ProgramError('badData', `data declares ${textOf(size)} samples; that must be a positive integer`);
}

type Shard = Pick<DataContext<unknown>, 'rank' | 'worldSize' | 'batchSize'>;
type ShuffledShard = Shard & Pick<DataContext<unknown>, 'seed' | 'startSample'> & { globalBatchSize?: number };

export interface BatchIndices {
  /** Position of the batch's first sample in the sequence of samples that all ranks read together. */
  first: number;
  indices: number[];
}

/**
 * Yields the sample indices of a rank's training batches, indefinitely. Each epoch has every sample once, in an order
 * derived from the seed. That order depends on neither the world size nor the batch size. If the global batch does not
 * divide evenly among the ranks, it is padded by repeating its last sample.
 */
export function* shuffledIndices(
  numSamples: number,
  { rank, worldSize, batchSize, globalBatchSize = worldSize * batchSize, seed, startSample }: ShuffledShard,
): Generator<BatchIndices, never, undefined> {
  let orderEpoch = -1;
  let order = new Uint32Array();
  const sampleAt = (position: number): number => {
    const epoch = Math.floor(position / numSamples);
    if (epoch !== orderEpoch) order = permutation(numSamples, seed, epoch);
    orderEpoch = epoch;
    return order[position % numSamples] as number;
  };
  for (let start = startSample; ; start += globalBatchSize) {
    const first = start + rank * batchSize;
    const last = start + globalBatchSize - 1;
    yield { first, indices: Array.from({ length: batchSize }, (_, at) => sampleAt(Math.min(first + at, last))) };
  }
}

/** Splits a rank's batch into micro-batches of `size` samples. The last one is padded by repeating its last sample. */
export function* microBatchIndices({ first, indices }: BatchIndices, size: number): Generator<BatchIndices> {
  const indexAt = (place: number) => indices[Math.min(place, indices.length - 1)]!;
  for (let start = 0; start < indices.length; start += size)
    yield { first: first + start, indices: Array.from({ length: size }, (_, at) => indexAt(start + at)) };
}

/** Yields the sample indices of a rank's validation batches. The last batch may be smaller. */
export function* sequentialIndices(numSamples: number, { rank, worldSize, batchSize }: Shard): Generator<BatchIndices> {
  for (let first = rank * batchSize; first < numSamples; first += worldSize * batchSize)
    yield { first, indices: Array.from({ length: Math.min(batchSize, numSamples - first) }, (_, at) => first + at) };
}

/** Yields batches indefinitely. Throws {@link ProgramError} if an array's length is not a multiple of `numSamples`. */
export async function* batchesOfSamples(
  data: ArrayDataset | IndexedDataset,
  shard: ShuffledShard,
  order: Iterable<BatchIndices> = shuffledIndices(data.numSamples, shard),
): AsyncGenerator<Batch, void, undefined> {
  checkMapStyle('data', data);
  const { skip } = dataScope();
  for (const { first, indices } of order) {
    if ('getItem' in data) {
      const options = { reader: readerOf(data), seed: shard.seed, skip, replace: true };
      const load = (index: number, at: number) =>
        loadSample(data, index, { ...options, position: first + at }, copyOfBatch);
      yield collate((await Promise.all(indices.map(load))) as Batch[]);
    } else yield gather(data, indices);
  }
}

/** Throws {@link ProgramError} if `batch` has keys that would be ignored, such as a misspelled `sampleWeight`. */
export function rejectUnknownKeys(
  what: string,
  batch: object,
  known: readonly string[] = ['x', 'y', 'sampleWeight'],
  code: ProgramErrorCode = 'badData',
): void {
  const others = Object.keys(batch).filter((name) => !known.includes(name));
  if (others.length === 0) return;
  throw new ProgramError(code, `${what} has ${others.join(', ')}; it can have ${known.join(', ')}`);
}

export function rejectUnknownOptions(caller: string, options: object, known: readonly string[]): void {
  rejectUnknownKeys(`the second argument of ${caller}`, options, known, 'badOption');
}

const maxReplacements = 100;

/** A dataset that limits which samples may replace a corrupt sample, because reading an arbitrary sample is slow. */
export interface SampleSource extends IndexedDataset {
  /** Returns the indices that may replace the corrupt sample at `index`. Must be pure. Default: all indices. */
  replacementRange?: (
    index: number,
    context: { seed: number; epoch: number; attempt: number },
  ) => { start: number; count: number };
}

interface LoadOptions {
  reader: ItemReader;
  seed: number;
  position: number;
  skip: SkipBudget['skip'];
  replace: boolean;
}

/**
 * Loads one sample with `getItem`. The random generator is seeded by `position`, the sample's place in the training
 * order. Augmentation is therefore independent of threads, ranks and restarts.
 * If the sample is corrupt, calls `skip` and returns undefined. But if `replace` is true, returns another sample, so
 * that later samples keep their positions. The replacement is random but reproducible.
 * @param consume gets the sample as soon as it is returned, and must copy what it keeps
 */
export async function loadSample<T>(
  data: SampleSource,
  index: number,
  { reader, seed, position, skip, replace }: LoadOptions,
  consume: (item: Batch) => T,
): Promise<T | undefined> {
  const check = (item: Batch) => {
    if (typeof item?.x !== 'object')
      throw new ProgramError(
        'badBatch',
        `getItem must return { x, y }, but has returned another value${quotationOf(item)}`,
      );
    rejectUnknownKeys('the result of getItem', item);
    if (item.y?.constructor === Object && Object.values(item.y).some((part) => typeof part === 'number')) {
      const advice = 'write Int32Array.of(value) for a class, and Float32Array.of(value) for a score';
      throw new ProgramError('badBatch', `getItem must return arrays, but y has a plain number; ${advice}`);
    }
    return consume(item);
  };
  const replacement = (attempt: number) => {
    const epoch = Math.floor(position / data.numSamples);
    const { start = 0, count = data.numSamples } = data.replacementRange?.(index, { seed, epoch, attempt }) ?? {};
    return start + Math.floor(generator(seed, position, 1 + attempt)() * count);
  };
  for (let attempt = 0; attempt <= maxReplacements; attempt++) {
    const chosen = attempt === 0 ? index : replacement(attempt);
    try {
      return await reader.read(() => data.getItem(chosen, generator(seed, position, 1)), check);
    } catch (error) {
      if (!(error instanceof SampleError)) throw error;
      skip(error);
      if (!replace) return undefined;
    }
  }
  throw new ProgramError(
    'badData',
    `sample ${index} and ${maxReplacements} random others are corrupt; check the dataset`,
  );
}

/** Reads a sample for inspection. If it is corrupt, returns undefined and leaves it to training to report the error. */
export async function peekSample(data: IndexedDataset, index: number): Promise<Batch | undefined> {
  try {
    return await readerOf(data).read(() => data.getItem(index, generator(0, index)), copyOfBatch);
  } catch (error) {
    if (error instanceof SampleError) return undefined;
    throw error;
  }
}

/** Copies the arrays of a batch. Anything else stays as it is, so that the checks of a batch can describe it. */
export function copyOfBatch(batch: Batch): Batch {
  const copy = (value: unknown): unknown => {
    if (isPixels(value)) return Object.assign(new Uint8Array(value), { preprocessing: value.preprocessing });
    if (value instanceof Float32Array || value instanceof Int32Array) return value.slice();
    if (Array.isArray(value)) return value.map(copy);
    if (value?.constructor !== Object) return value;
    return Object.fromEntries(Object.entries(value).map(([name, part]) => [name, copy(part)]));
  };
  return copy({ ...batch }) as Batch;
}

export function gather(data: ArrayDataset, chosen: readonly number[]): Batch {
  return mapBatch(data, (all) => {
    const size = all.length / data.numSamples;
    const batch = emptyLike(all, size * chosen.length);
    chosen.forEach((sample, i) => batch.set(all.subarray(sample * size, (sample + 1) * size), i * size));
    return batch;
  });
}

function collate(parts: readonly Batch[]): Batch {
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

function emptyLike(array: BatchData, length: number): BatchData {
  if (isPixels(array)) return Object.assign(new Uint8Array(length), { preprocessing: array.preprocessing });
  return array instanceof Int32Array ? new Int32Array(length) : new Float32Array(length);
}

/** Throws {@link ProgramError} if the samples are plain arrays or tensors instead of typed arrays. */
function checkTypedArrays(source: DataPart, { x, y, sampleWeight }: ArrayDataset): void {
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
    `${source} must return ${wrong.join(' and ')} as a Float32Array or an Int32Array, row by row; ${advice}`,
  );
}

/** Throws {@link ProgramError} if `numSamples` is invalid, or if the arrays of an in-memory dataset do not match it. */
export function checkMapStyle(source: DataPart, data: ArrayDataset | IndexedDataset): void {
  const { numSamples } = data;
  const problems: string[] = [];
  if (!('getItem' in data)) {
    rejectUnknownKeys(`the result of ${source}`, data, ['numSamples', 'x', 'y', 'sampleWeight', 'classes', 'metadata']);
    checkTypedArrays(source, data);
    mapBatch(data, (array, { part, name }) => {
      if (array.length === 0 || array.length % numSamples !== 0)
        problems.push(`${part === name ? part : `${part}.${name}`} has ${array.length} numbers`);
      return array;
    });
  }
  if (Number.isInteger(numSamples) && numSamples > 0 && problems.length === 0) return;
  throw new ProgramError(
    'badData',
    `${source} declares ${numSamples} samples, but ${problems.join(', ') || 'that is not a positive integer'}`,
  );
}
