import type { Batch, Dataset } from '../program/define.ts';
import { batchesOf } from './batch.ts';
import { type DataPart, isMapStyle, peekSample } from './samples.ts';

/**
 * Reads a dataset of any kind for inspection. Yields each sample of an indexed dataset, or undefined if it is corrupt,
 * each batch or element of a stream, and arrays in memory as one batch.
 */
export async function* readInOrder(part: DataPart, dataset: Dataset): AsyncGenerator<Batch | undefined> {
  if (!isMapStyle(dataset)) return yield* batchesOf(part, dataset);
  if (!('getItem' in dataset)) return yield dataset;
  for (let index = 0; index < dataset.numSamples; index++) yield await peekSample(dataset, index);
}
