import type { IndexedDataset } from '../../program/define.ts';
import type { PreparedBatch } from '../queue.ts';
import { emptyFeeds, firstSamples, perSample } from '../rows.ts';
import type { ShardedBatch } from '../shards/sharded-dataset.ts';
import type { Chunk } from './chunk.ts';
import { chunksPerCore, type LoaderPool } from './pool.ts';

const maxChunkBytes = 1 << 20;
const maxChunkSamples = 32;

/**
 * Loads batches in chunks on the pool, and yields them in order. Prefetches one batch, or four chunks per core if that
 * is more. Errors also surface in order, so all earlier batches are delivered.
 */
export async function* prefetchBatches(
  pool: LoaderPool,
  dataset: IndexedDataset,
  { batchSize, ...common }: Pick<Chunk, 'part' | 'specs' | 'seed'> & { batchSize: number },
  batches: Iterable<Pick<Chunk, 'first' | 'indices'> & Partial<ShardedBatch>>,
): AsyncGenerator<PreparedBatch, void, undefined> {
  const feeds = emptyFeeds(common.specs, batchSize);
  const sizes = common.specs.map(perSample);
  const sampleBytes = feeds.reduce((sum, { byteLength }) => sum + byteLength, 0) / batchSize;
  const chunkSamples = Math.min(maxChunkSamples, Math.ceil(maxChunkBytes / sampleBytes));
  const depth = Math.max(Math.ceil(batchSize / chunkSamples), chunksPerCore * pool.cores);

  function* submit() {
    for (const { first, indices, stride = 1, raw = [] } of batches) {
      for (let at = 0; at < indices.length; at += chunkSamples) {
        const chunk = { ...common, first: first + at * stride, stride, indices: indices.slice(at, at + chunkSamples) };
        const reading = Promise.all(raw.slice(at, at + chunkSamples));
        const loading = reading.then((read) => pool.load(dataset, { ...chunk, raw: read }));
        loading.catch(() => {}); // awaited when its turn comes
        yield { loading, endsBatch: at + chunkSamples >= indices.length };
      }
    }
  }

  let samples = 0;
  for (const { loading, endsBatch } of readAhead(submit(), depth)) {
    const chunk = await pool.wait(loading, common.part);
    for (const [at, data] of chunk.feeds.entries()) feeds[at]?.set(data, samples * (sizes[at] as number));
    samples += chunk.samples;
    if (!endsBatch || samples === 0) continue;
    yield firstSamples({ samples: batchSize, feeds }, samples);
    samples = 0;
  }
}

function* readAhead<T>(items: Iterable<T>, depth: number): Generator<T> {
  const pending: T[] = [];
  for (const item of items) if (pending.push(item) > depth) yield pending.shift() as T;
  yield* pending;
}
