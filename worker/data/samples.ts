import { generator } from '../engine/random.ts';
import { withArrays } from '../graph/example.ts';
import { dataOf } from '../graph/loss/objective.ts';
import type { ArrayDataset, Batch, BatchData, DataContext, Dataset, IndexedDataset } from '../program/define.ts';
import { permutation } from '../program/permutation.ts';
import { ProgramError, textOf } from '../program/program-error.ts';

/** Whether a program's `data` returned samples, not batches of them. */
export function isSamples(made: Dataset): made is ArrayDataset | IndexedDataset {
  const streamKeys = [Symbol.iterator, Symbol.asyncIterator, 'iterator'];
  return typeof made === 'object' && made !== null && 'numSamples' in made && !streamKeys.some((key) => key in made);
}

/** The number of samples per epoch, if the data declares it. Throws {@link ProgramError} if it is invalid. */
export function datasetSize(data: Dataset): number | undefined {
  const { numSamples: size } = data as Partial<ArrayDataset>;
  if (size === undefined || (Number.isInteger(size) && size > 0)) return size;
  throw new ProgramError('badBatch', `data declares ${textOf(size)} samples; that must be a positive integer`);
}

/**
 * Batches without end. Each pass has every sample once, in a new order that follows from the seed. The global batch
 * has the same samples for any number of ranks. Throws {@link ProgramError} if the length of an array is not a
 * multiple of the number of samples.
 */
export async function* batchesOfSamples(
  data: ArrayDataset | IndexedDataset,
  {
    rank,
    worldSize,
    batchSize,
    seed,
    startStep,
  }: Pick<DataContext<unknown>, 'rank' | 'worldSize' | 'batchSize' | 'seed' | 'startStep'>,
): AsyncGenerator<Batch, never, undefined> {
  const { numSamples } = data;
  refuseUneven(data);
  let pass = -1;
  let order = new Uint32Array();
  const sampleAt = (place: number): number => {
    const wanted = Math.floor(place / numSamples);
    if (wanted !== pass) order = permutation(numSamples, seed, wanted);
    pass = wanted;
    return order[place % numSamples] as number;
  };
  for (let step = startStep; ; step++) {
    const first = (step * worldSize + rank) * batchSize;
    yield await batchOfSamples(
      data,
      Array.from({ length: batchSize }, (_, i) => sampleAt(first + i)),
      { seed, first },
    );
  }
}

/** Throws {@link ProgramError} if `batch` has parts that nobody would read, such as weights under another name. */
export function refuseOthers(what: string, batch: object, known: readonly string[] = ['x', 'y', 'sampleWeight']): void {
  const others = Object.keys(batch).filter((name) => !known.includes(name));
  if (others.length === 0) return;
  throw new ProgramError('badBatch', `${what} has ${others.join(', ')}; it can have ${known.join(', ')}`);
}

/**
 * The samples of these indices, in this order. `first` is the place of the first among all that are read. It decides the
 * random numbers that `getItem` gets, so these are the same for any number of ranks and after a restart.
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
  return withArrays(data, (all) => {
    const size = all.length / data.numSamples;
    const batch = emptyLike(all, size * chosen.length);
    chosen.forEach((sample, i) => batch.set(all.subarray(sample * size, (sample + 1) * size), i * size));
    return batch;
  });
}

/** Joins batches of one sample. */
function joined(parts: readonly Batch[]): Batch {
  const wrong = parts.find((part) => typeof part?.x !== 'object');
  if (wrong !== undefined) throw new ProgramError('badBatch', `getItem must return { x, y }, not ${textOf(wrong)}`);
  for (const part of parts) refuseOthers('what getItem returns', part);
  return withArrays(parts[0] as Batch, (first, feed) => {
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

/** Throws {@link ProgramError} if samples are in lists or tensors. */
function refuseLists({ x, y, sampleWeight }: ArrayDataset): void {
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
  const advice = 'Float32Array.from(list.flat()) makes one of a list, and await tensor.data() of a tensor';
  throw new ProgramError(
    'badBatch',
    `data must return ${wrong.join(' and ')} as a Float32Array or an Int32Array, row by row; ${advice}`,
  );
}

function refuseUneven(data: ArrayDataset | IndexedDataset): void {
  const { numSamples } = data;
  if (!('getItem' in data)) refuseOthers('what data returns', data, ['numSamples', 'x', 'y', 'sampleWeight']);
  const problems: string[] = [];
  if (!('getItem' in data)) {
    refuseLists(data);
    withArrays(data, (array, { part, name }) => {
      if (array.length === 0 || array.length % numSamples !== 0)
        problems.push(`${part === name ? part : `${part}.${name}`} has ${array.length} numbers`);
      return array;
    });
  }
  if (Number.isInteger(numSamples) && numSamples > 0 && problems.length === 0) return;
  throw new ProgramError(
    'badBatch',
    `data says that there are ${numSamples} samples, but ${problems.join(', ') || 'that is no count'}`,
  );
}
