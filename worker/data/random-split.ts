import { ProgramError, textOf } from '../errors/program-error.ts';
import type { ArrayDataset, IndexedDataset } from '../program/define.ts';
import { permutation } from '../program/permutation.ts';
import { infoOf } from './dataset-info.ts';
import { checkMapStyle, gather, isMapStyle } from './samples.ts';
import { ShardedDataset } from './shards/sharded-dataset.ts';

/** Maps a subset's `getItem` to the indices of its samples in the whole dataset. Error messages use these indices. */
export const originalIndices = new WeakMap<IndexedDataset['getItem'], Uint32Array>();

/**
 * Splits a dataset into disjoint random subsets, like PyTorch's `random_split`. The split depends only on the dataset's
 * size and the arguments. `data` and `validation.data` thus get the same split on every rank and after a restart.
 * @param lengths numbers of samples that add up to `numSamples`, or fractions that add up to 1
 * @param seed independent of `training.seed`, so that runs with different seeds validate on the same samples
 * @throws ProgramError if the lengths do not add up, a subset would be empty, or the dataset has no fast random access
 * @example
 * const subsets = () => randomSplit(imageFolder('/data/images'), [0.9, 0.1]);
 * const [data, validationData] = [() => subsets()[0], () => subsets()[1]];
 */
export function randomSplit<const Lengths extends readonly number[]>(
  dataset: ArrayDataset | IndexedDataset,
  lengths: Lengths,
  seed = 0,
): { [Part in keyof Lengths]: IndexedDataset } {
  if (dataset instanceof ShardedDataset)
    throw invalid('cannot read shards in random order; give data and validation.data different files');
  if (!isMapStyle(dataset))
    throw invalid('needs { numSamples, x, y } or { numSamples, getItem }; await a promise first');
  if (!Number.isSafeInteger(seed)) throw invalid(`needs an integer seed, not ${textOf(seed)}`);
  checkMapStyle('data', dataset);
  const order = permutation(dataset.numSamples, seed);
  let end = 0;
  const subsets = countsOf(lengths, dataset.numSamples).map((numSamples): IndexedDataset => {
    const indices = order.subarray(end, end + numSamples);
    end += numSamples;
    const getItem: IndexedDataset['getItem'] = (index, random) =>
      'getItem' in dataset ? dataset.getItem(indices[index]!, random) : gather(dataset, [indices[index]!]);
    originalIndices.set(getItem, indices);
    return { numSamples, getItem, ...infoOf(dataset) };
  });
  return subsets as { [Part in keyof Lengths]: IndexedDataset };
}

/** Converts `lengths` to sample counts. Fractions are rounded down, and leftover samples go to the first subsets. */
function countsOf(lengths: readonly number[], numSamples: number): number[] {
  if (!Array.isArray(lengths)) throw invalid(`needs a list of lengths, such as [0.9, 0.1], not ${textOf(lengths)}`);
  const sum = (values: readonly number[]) => values.reduce((total, each) => total + each, 0);
  let counts = [...lengths];
  if (Math.abs(sum(lengths) - 1) < 1e-9) {
    const floors = lengths.map((fraction) => Math.floor(fraction * numSamples));
    counts = floors.map((count, part) => count + Number(part < numSamples - sum(floors)));
  }
  if (sum(counts) === numSamples && counts.every((count) => Number.isInteger(count) && count > 0)) return counts;
  throw invalid(
    `cannot split ${numSamples} samples into ${lengths.join(', ')}; the lengths must add up to that or to 1, and leave no subset empty`,
  );
}

const invalid = (problem: string) => new ProgramError('badOption', `randomSplit ${problem}`);
