import type { IndexedDataset } from '../../program/define.ts';
import { type FeedSpec, feedsOf } from '../batch.ts';
import type { RawSample } from '../files/block-reader.ts';
import { readerOf } from '../item-reader.ts';
import type { PreparedBatch } from '../queue.ts';
import { emptyFeeds, firstSamples, specsForBatchSize } from '../rows.ts';
import type { SkippedSample } from '../sample-error.ts';
import { type DataPart, loadSample } from '../samples.ts';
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
  const single = specsForBatchSize(specs, 1);
  const feeds = emptyFeeds(specs, indices.length);
  const options = { reader: readerOf(dataset), seed, skip, replace };
  const load = (index: number, at: number) =>
    loadSample(source, index, { ...options, position: positions[at]! }, (item) => {
      const row = feedsOf(single, item, `sample ${index} of ${part}`);
      for (const [feed, data] of row.entries()) feeds[feed]?.set(data, at * data.length);
      return at;
    });
  const loaded = (await Promise.all(indices.map(load))).filter((at) => at !== undefined);
  // Close the gaps that omitted samples have left.
  for (const [place, at] of loaded.entries()) {
    if (place === at) continue;
    for (const feed of feeds) {
      const size = feed.length / indices.length;
      feed.copyWithin(place * size, at * size, (at + 1) * size);
    }
  }
  const batch = firstSamples({ samples: indices.length, feeds }, loaded.length);
  return replace ? batch : { ...batch, indices: loaded.map((at) => indices[at]!) };
}
