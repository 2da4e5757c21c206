import { withMathRandom } from '../engine/seeded-random.ts';
import { inspection, lineages, type ShuffledCut } from '../engine/shuffled-cut.ts';
import { ProgramError } from '../errors/program-error.ts';
import type { ArrayDataset, Batch, BatchData, Dataset } from '../program/define.ts';
import { readInOrder } from './batch.ts';
import { isTfDataset } from './elements.ts';
import { readerOf } from './item-reader.ts';
import { copyOfBatch, isMapStyle } from './samples.ts';

export class ValidationLeakError extends ProgramError {}

/** Throws {@link ValidationLeakError} if two `tf.data` datasets are the parts of a shuffle whose order is not fixed. */
export function rejectReshuffledSplit(training: Dataset, validation: Dataset): void {
  const cuts = [training, validation].map((dataset) => lineages.get(dataset)?.cut);
  if (cuts.includes(undefined) || !cuts.some((cut) => cut?.by === 'skip')) return;
  const [{ fixedOrder }, other] = cuts as [ShuffledCut, ShuffledCut];
  if (fixedOrder !== undefined && fixedOrder === other.fixedOrder) return;
  throw new ValidationLeakError(
    'badData',
    "validation.data and data split a dataset with take and skip after a shuffle whose order changes, so validation would measure training samples; fix the order in both with shuffle(bufferSize, 'a seed', false), or split before the shuffle",
  );
}

/** A dataset that can be read without harm. If `isPart`, it is only the first batch of a generator. */
interface Readable {
  dataset: Dataset;
  isPart: boolean;
}

export const canRestart = (data: Dataset): boolean => isMapStyle(data) || isTfDataset(data) || Array.isArray(data);

export const isGenerator = (data: Dataset): boolean => !canRestart(data) || lineages.get(data)?.isGenerated === true;

/** @param first the first batch of `dataset`. Without it, a generator loses that batch. */
export async function readableOf(dataset: Dataset, first?: Batch): Promise<Readable> {
  if (!isGenerator(dataset)) return { dataset, isPart: false };
  const { x } = first ?? (await firstOf(dataset)) ?? { x: {} };
  return { dataset: [copyOfBatch({ x })], isPart: true };
}

function firstOf(dataset: Dataset): Promise<Batch | undefined> {
  const read = async () => {
    for await (const batch of readInOrder('data', dataset)) if (batch !== undefined) return batch;
    return undefined;
  };
  return inspect('probe', read).catch(() => undefined);
}

const greatestCommonDivisor = (a: number, b: number): number => (b > 0 ? greatestCommonDivisor(b, a % b) : a);

/** Stands in for the length of a sample until the model is known. It is a multiple of it if both have only batches. */
export async function commonLength(...both: Readable[]): Promise<number> {
  const lengths = await Array.fromAsync(both, async ({ dataset }) => {
    const first: Partial<ArrayDataset> | undefined = await firstOf(dataset);
    return inputLength(first as Batch) / (first?.numSamples ?? 1);
  });
  return Math.max(1, lengths.reduce(greatestCommonDivisor));
}

interface Overlap {
  /** The validation samples that were compared, and how many of them have the inputs of a training sample. */
  compared: number;
  trained: number;
  /** By how many samples `trained` exceeds what the repeats within the training data explain. */
  excess: number;
  /** Whether all training samples were compared. */
  isComplete: boolean;
}

/** The count delays the job's start, so it is bounded. A read is a sample, a batch, or all arrays in memory. */
const maxSamples = { training: 2 ** 20, validation: 1000 };
const maxReads = 1024;

/**
 * Counts the validation samples that occur in the training data. It never throws, because training reports errors.
 * @param sampleLength the number of input values of a sample
 * @param effort multiplies the limit on reads of the training data
 */
export async function countOverlap(
  training: Readable,
  validation: Readable,
  sampleLength: number,
  effort = 1,
): Promise<Overlap> {
  const seen = await inspect('probe', () =>
    hashSamples(training, sampleLength, maxSamples.training, effort * maxReads),
  );
  const { hashes } = await inspect('secondProbe', () =>
    hashSamples(validation, sampleLength, maxSamples.validation, maxReads / 4),
  );
  const copies = new Map<number, number>();
  for (const hash of seen.hashes) copies.set(hash, (copies.get(hash) ?? 0) + 1);
  const trained = hashes.filter((hash) => copies.has(hash)).length;
  // A new sample is about as likely to be known as a training sample is to have a copy (Good, 1953).
  const chance = seen.hashes.filter((hash) => copies.get(hash)! > 1).length / Math.max(1, seen.hashes.length);
  const expected = chance * hashes.length;
  const deviation = Math.sqrt(2 * expected * (1 - chance));
  return { compared: hashes.length, trained, excess: trained - expected - 3 * deviation, isComplete: seen.isComplete };
}

/** Whether the overlap is more than a few duplicates. */
export const isLarge = ({ excess, compared }: Overlap): boolean => excess > compared / 20;

export interface OverlapReport {
  message: string;
  /** Whether the overlap comes from a random split that has gone wrong. A new job is then refused. */
  isLeak: boolean;
}

/** @param areBothRandom whether `data` and `validation.data` have both drawn random numbers */
export function reportOverlap(overlap: Overlap, areBothRandom: boolean): OverlapReport | undefined {
  const { compared, trained, excess, isComplete } = overlap;
  if (excess <= 0) return undefined;
  const count = `${isComplete ? '' : 'at least '}${trained} of ${compared} validation samples also occur in the training data`;
  const advice =
    'to hold them out, split with randomSplit, or shuffle in the same way in both functions, and not in place, but a copy, as in const rows = [...allRows]';
  return {
    message: `${count}, so the validation's results are too good; ${advice}`,
    isLeak: areBothRandom && isComplete && trained < compared && excess > 2 && isLarge(overlap),
  };
}

/** Reads with seeded numbers, so that all ranks count the same, and leaves the order of `tf.data` as it is. */
async function inspect<T>(stream: 'probe' | 'secondProbe', read: () => Promise<T>): Promise<T> {
  return (await withMathRandom(0, stream, () => inspection.run(true, read))).value;
}

function inputsOf(batch: Batch | undefined): BatchData[] {
  const { x = {} } = batch ?? {};
  if (ArrayBuffer.isView(x)) return [x];
  const names = Object.keys(x).sort();
  return names.map((name) => x[name]!);
}

/** The number of input values of a batch. */
const inputLength = (batch: Batch | undefined): number => inputsOf(batch).reduce((sum, { length }) => sum + length, 0);

async function hashSamples({ dataset, isPart }: Readable, sampleLength: number, limit: number, reads: number) {
  const hashes: number[] = [];
  let readsLeft = reads;
  try {
    for await (const batch of readInOrder('data', dataset)) {
      const inputs = inputsOf(batch);
      const samples = Math.floor(inputLength(batch) / sampleLength);
      const taken = Math.min(samples, limit - hashes.length);
      for (let sample = 0; sample < taken; sample++) hashes.push(hashOf(inputs, sample, samples));
      // A large read counts as several, and so does one that may wait for a network.
      const isAsync = isMapStyle(dataset) && readerOf(dataset).isAsync;
      if (taken < samples || readsLeft <= 0) return { hashes, isComplete: false };
      readsLeft -= Math.max(isAsync ? 16 : 1, inputLength(batch) / 4096);
    }
  } catch {
    return { hashes, isComplete: false };
  }
  return { hashes, isComplete: !isPart };
}

/** A hash of 53 bits. With the 32 bits of a CRC, a million samples would collide. */
function hashOf(inputs: readonly BatchData[], sample: number, samples: number): number {
  let low = 1;
  let high = 2;
  for (const array of inputs) {
    const words = array instanceof Float32Array ? new Int32Array(array.buffer, array.byteOffset, array.length) : array;
    const length = Math.floor(words.length / samples);
    for (let at = sample * length; at < (sample + 1) * length; at++) {
      low = Math.imul(low ^ (low >>> 15) ^ words[at]!, 0x9e3779b1);
      high = Math.imul(high ^ (high >>> 13), 0x85ebca6b) + (low ^ (low >>> 16));
    }
  }
  return (high >>> 11) * 2 ** 32 + (low >>> 0);
}
