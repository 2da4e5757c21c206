import { elementsOf, type HostData } from '../engine/tensor.ts';
import { ProgramError } from '../errors/program-error.ts';
import { dataOf } from '../graph/loss/objective.ts';
import type { Batch } from '../program/define.ts';
import { type FeedSpec, feedsOf } from './batch.ts';
import type { PreparedBatch } from './queue.ts';
import type { DataShard } from './source.ts';

/** The tensors of one sample, in the order of the graph's inputs. */
type Row = readonly HostData[];

export const perSample = ({ shape }: FeedSpec): number => elementsOf(shape.slice(1));

export function specsForBatchSize(specs: readonly FeedSpec[], samples: number): FeedSpec[] {
  return specs.map((each) => ({ ...each, shape: [samples, ...each.shape.slice(1)] }));
}

export async function* rowsOf(
  batches: AsyncIterable<Batch>,
  specs: readonly FeedSpec[],
  batchName: string,
): AsyncGenerator<Row, void, undefined> {
  let count = 0;
  for await (const batch of batches) {
    count += 1;
    const samples = samplesIn(batch, specs, `${batchName} ${count}`);
    const feeds = feedsOf(specsForBatchSize(specs, samples), batch, `${batchName} ${count}`);
    const sizes = specs.map(perSample);
    for (let sample = 0; sample < samples; sample++) {
      yield feeds.map((feed, at) => {
        const size = sizes[at] as number;
        return feed.subarray(sample * size, (sample + 1) * size);
      });
    }
  }
}

/** Infers the batch size from the length of the first input. */
function samplesIn(batch: Batch, specs: readonly FeedSpec[], which: string): number {
  const [input] = specs;
  if (input === undefined) return 0;
  const data = dataOf(batch, input);
  const samples = (data?.length ?? 0) / perSample(input);
  if (Number.isInteger(samples) && samples > 0) return samples;
  const problem = `${input.name} has ${data?.length ?? 'no'} values, which is not a multiple of the ${perSample(input)} per sample`;
  throw new ProgramError('badBatch', `${which}: ${problem}`);
}

export async function* shuffled(
  rows: AsyncIterable<Row>,
  size: number,
  random: () => number,
): AsyncGenerator<Row, void, undefined> {
  const buffer: Row[] = [];
  const swap = (row: Row): Row => {
    const at = Math.floor(random() * (buffer.length + 1));
    const sampled = buffer[at];
    if (sampled === undefined) return row;
    buffer[at] = row;
    return sampled;
  };
  for await (const row of rows) {
    if (buffer.length < size) buffer.push(row);
    else yield swap(row);
  }
  for (let last = buffer.pop(); last !== undefined; last = buffer.pop()) yield swap(last);
}

/**
 * Repeats the samples indefinitely, starting at global sample index `first`. Earlier epochs are skipped without being
 * read, except for epoch 0, which is needed to count the samples.
 */
export async function* repeated(
  rowsOfEpoch: (epoch: number) => AsyncIterable<Row>,
  first: number,
): AsyncGenerator<Row, void, undefined> {
  let before = 0;
  for (let epoch = 0; ; epoch++) {
    let samples = 0;
    for await (const row of rowsOfEpoch(epoch)) {
      if (before + samples >= first) yield row;
      samples += 1;
    }
    if (samples === 0) throw new ProgramError('badData', 'the dataset that data returned has no elements');
    before += samples;
    const unread = Math.max(0, Math.floor((first - before) / samples));
    epoch += unread;
    before += unread * samples;
  }
}

/**
 * Groups samples into the batches of one rank. Each global batch is split into consecutive blocks of `batchSize`, one
 * block per rank. If a global batch is too small to fill every block, its last sample is repeated as padding. If the
 * samples run out, the final batch is not padded and may be smaller.
 */
export async function* batchesOfRows(
  rows: AsyncIterable<Row>,
  specs: readonly FeedSpec[],
  { rank, worldSize, batchSize, globalBatchSize = worldSize * batchSize }: Omit<DataShard, 'seed'>,
): AsyncGenerator<PreparedBatch, void, undefined> {
  const feeds = emptyFeeds(specs, batchSize);
  const put = (row: Row, place: number) => row.forEach((data, at) => feeds[at]?.set(data, place * data.length));
  let position = -rank * batchSize;
  for await (const row of rows) {
    if (position >= 0 && position < batchSize) put(row, position);
    position += 1;
    if (position === globalBatchSize - rank * batchSize) {
      for (let place = Math.max(0, position); place < batchSize; place++) put(row, place);
      yield { samples: batchSize, feeds };
      position = -rank * batchSize;
    }
  }
  const samples = Math.min(position, batchSize);
  if (samples > 0) yield firstSamples({ samples: batchSize, feeds }, samples);
}

/** Splits a rank's batch into micro-batches of `size` samples. The last one is padded by repeating its last sample. */
export function* microBatchesOf({ samples, feeds }: PreparedBatch, size: number): Generator<PreparedBatch> {
  for (let first = 0; first < samples; first += size) {
    const realSamples = Math.min(size, samples - first);
    const cut = (feed: HostData): HostData => {
      const length = feed.length / samples;
      if (size === samples) return feed;
      if (realSamples === size) return feed.subarray(first * length, (first + size) * length);
      const padded = feed.slice(0, size * length);
      padded.set(feed.subarray(first * length));
      for (let place = realSamples; place < size; place++) padded.set(feed.subarray(-length), place * length);
      return padded;
    };
    yield { samples: size, feeds: feeds.map(cut) };
  }
}

export function emptyFeeds(specs: readonly FeedSpec[], samples: number): HostData[] {
  return specs.map((each) => {
    const elements = samples * perSample(each);
    if (each.preprocessing !== undefined) return new Uint8Array(elements);
    return each.dtype === 'int32' ? new Int32Array(elements) : new Float32Array(elements);
  });
}

export function firstSamples(batch: PreparedBatch, samples: number): PreparedBatch {
  return { samples, feeds: batch.feeds.map((feed) => feed.subarray(0, (feed.length / batch.samples) * samples)) };
}
