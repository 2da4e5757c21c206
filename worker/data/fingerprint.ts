import { withMathRandom } from '../engine/seeded-random.ts';
import type { Batch, Dataset, IndexedDataset } from '../program/define.ts';
import { batchesOf } from './batch.ts';
import { checksumOf, digestOf, spread } from './opened-inputs.ts';
import type { JobSplit, SavedPlan } from './plan/data-plan.ts';
import { isMapStyle, peekSample } from './samples.ts';
import type { DataSummary, TrainingText } from './scope.ts';
import { ShardedDataset } from './shards/sharded-dataset.ts';

/** Digests of a fixed set of samples. A digest is empty if the samples are unreadable or differ between two reads. */
export interface SampleDigests {
  inputs: string;
  targets: string;
}

export interface DatasetFingerprint extends SampleDigests {
  numSamples: number | undefined;
  /** Digest of the names and sizes of the files that Hayate's dataset functions opened. Empty if there are none. */
  files: string;
  /** For a built-in fine-tuning program, a digest of the split's rows or images. Empty for other programs. */
  rows: string;
}

/** Digests that show whether two ranks or two attempts have the same data, without reading all of the data. */
export interface DataFingerprint {
  training: DatasetFingerprint;
  validation: DatasetFingerprint | undefined;
  /** Digest of this rank's first batch, if the program shards its data itself. */
  firstBatch: string;
  tokenizer: string;
  /** A warning, set if the validation data is a stream that draws random numbers while it is read. */
  randomnessProblem: string | undefined;
  /** A warning, set if the data is an iterator and the global batch size is not a multiple of the number of ranks. */
  paddingProblem?: string | undefined;
  /** Summaries of the text datasets. They are shown to the user, and are not part of the comparison. */
  summaries: readonly DataSummary[];
  split?: JobSplit | undefined;
  text?: TrainingText;
  plan?: SavedPlan | undefined;
}

export const unknownSamples: SampleDigests = { inputs: '', targets: '' };

/** The number of samples in a digest. It is small, because each sample is read twice and reads may be slow. */
const probedSamples = 16;

export function digestBatches(batches: readonly (Batch | undefined)[]): SampleDigests {
  const checksums = (part: Batch['y']) =>
    ArrayBuffer.isView(part)
      ? checksumOf(part)
      : Object.entries(part ?? {}).map(([name, array]) => [name, checksumOf(array)]);
  return {
    inputs: digestOf(batches.map((batch) => checksums(batch?.x))),
    targets: digestOf(batches.map((batch) => [checksums(batch?.y), checksums(batch?.sampleWeight)])),
  };
}

/**
 * Computes the digests of a dataset. An in-memory dataset is hashed in full. For an indexed dataset, only some samples
 * are hashed, and for a stream, only the first batch is hashed. In these two cases, the data is read twice to detect
 * random augmentation. This function never throws, because training reports unreadable data later.
 * @param open returns the dataset. A stream must restart from its beginning on each call.
 * @returns the digests and two flags. `isRandom` is true if reading the data called Math.random. `isStable` is false if
 *   the two reads gave different inputs.
 */
export async function probe(
  open: () => Dataset | Promise<Dataset>,
): Promise<SampleDigests & { isRandom: boolean; isStable: boolean }> {
  try {
    const dataset = await open();
    if (isMapStyle(dataset) && !('getItem' in dataset))
      return { ...digestBatches([dataset]), isRandom: false, isStable: true };
    const { value: first, isRandom } = await withMathRandom(0, 'probe', () => read(dataset));
    const again = await open();
    const { value: second } = await withMathRandom(0, 'secondProbe', () => read(again));
    const stable = (part: keyof SampleDigests) => (first[part] === second[part] ? first[part] : '');
    return { inputs: stable('inputs'), targets: stable('targets'), isRandom, isStable: stable('inputs') !== '' };
  } catch {
    return { ...unknownSamples, isRandom: false, isStable: true };
  }
}

async function read(dataset: Dataset): Promise<SampleDigests> {
  if (isMapStyle(dataset)) return digestBatches(await readSamples(dataset as IndexedDataset));
  for await (const first of batchesOf('data', dataset)) return digestBatches([first]);
  return digestBatches([undefined]);
}

async function readSamples(dataset: IndexedDataset): Promise<(Batch | undefined)[]> {
  // For a ShardedDataset, read only the first samples, because each random access reads a whole block of rows.
  const length = dataset instanceof ShardedDataset ? Math.min(dataset.numSamples, probedSamples) : dataset.numSamples;
  return await Promise.all(spread(length, probedSamples).map((index) => peekSample(dataset, index)));
}
