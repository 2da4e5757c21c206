import type { IndexedDataset } from '../../program/define.ts';
import { type FeedSpec, feedsOf } from '../batch.ts';
import type { PreparedBatch } from '../queue.ts';
import { emptyFeeds, firstSamples, specsForBatchSize } from '../rows.ts';
import type { SkippedSample } from '../sample-error.ts';
import { type DataPart, loadSample } from '../samples.ts';
import type { RawSample } from '../shards/block-reader.ts';
import { ShardedDataset } from '../shards/sharded-dataset.ts';

/** The loader's unit of work: consecutive samples of one batch. Loading a chunk gives the same result on any thread. */
export interface Chunk {
  part: DataPart;
  specs: readonly FeedSpec[];
  indices: readonly number[];
  seed: number;
  /** The position of each sample in the job's sample order, counted over all ranks. */
  positions: readonly number[];
  /** For a sharded dataset, the raw samples that the data thread has already read. */
  raw?: readonly RawSample[];
}

/** Loads and checks a chunk's samples. Training replaces a corrupt sample with another sample. Validation omits it. */
export async function loadChunk(
  dataset: IndexedDataset,
  { part, specs, indices, seed, positions, raw = [] }: Chunk,
  skip: (sample: SkippedSample) => void,
): Promise<PreparedBatch> {
  const replace = part === 'data';
  const source = dataset instanceof ShardedDataset ? dataset.preloaded(indices, raw) : dataset;
  const items = await Promise.all(
    indices.map((index, at) => loadSample(source, index, { seed, position: positions[at]!, skip, replace })),
  );
  const single = specsForBatchSize(specs, 1);
  const feeds = emptyFeeds(specs, indices.length);
  let samples = 0;
  for (const [at, item] of items.entries()) {
    if (item === undefined) continue;
    const row = feedsOf(single, item, `sample ${indices[at]} of ${part}`);
    for (const [feed, data] of row.entries()) feeds[feed]?.set(data, samples * data.length);
    samples += 1;
  }
  return firstSamples({ samples: indices.length, feeds }, samples);
}
