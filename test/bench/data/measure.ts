// Prints the images/s that a compute thread could read: measure.ts FOLDER CACHE_BYTES BATCH_SIZE WARMUP_SECONDS SECONDS
import assert from 'node:assert/strict';
import { availableParallelism } from 'node:os';
import path from 'node:path';
import type { FeedSpec } from '../../../worker/data/batch.ts';
import { DataThread } from '../../../worker/data/data-thread.ts';
import { sizeLibuvPool } from '../../../worker/data/loader/sizing.ts';

sizeLibuvPool(process.env, availableParallelism());
const [folder, ...numbers] = process.argv.slice(2);
const [cacheBytes = 0, batchSize = 0, warmupSeconds = 0, seconds = 0] = numbers.map(Number);
const context = { rank: 0, worldSize: 1, batchSize, seed: 1, startStep: 0, startSample: 0 };
const data = await DataThread.open(
  {
    program: { module: path.join(import.meta.dirname, 'program.ts') },
    directory: import.meta.dirname,
    rawParameters: { folder, cacheBytes },
    context,
  },
  { openMs: 600_000, batchMs: 60_000, slowMs: 60_000, warn: console.error },
);
const preprocessing = data.example?.metadata?.preprocessing?.['x'];
assert.ok(preprocessing);
const specs: FeedSpec[] = [
  {
    part: 'x',
    name: 'x',
    shape: [batchSize, ...preprocessing.shape],
    dtype: 'float32',
    classes: undefined,
    preprocessing,
  },
  { part: 'y', name: 'y', shape: [batchSize], dtype: 'int32', classes: undefined },
];
const batches = data.training(specs, { ...context, steps: 2 ** 30 });

async function rate(durationSeconds: number): Promise<number> {
  const startedMs = performance.now();
  let images = 0;
  while (performance.now() - startedMs < 1000 * durationSeconds) images += (await batches.next()).value?.samples ?? 0;
  return (1000 * images) / (performance.now() - startedMs);
}

// The first epoch fills the cache.
if (cacheBytes > 0) for (let images = 0; images < (data.samples ?? 0); images += batchSize) await batches.next();
await rate(warmupSeconds);
console.log(JSON.stringify(await rate(seconds)));
await data.close();
