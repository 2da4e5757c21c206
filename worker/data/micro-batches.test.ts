import assert from 'node:assert/strict';
import { splitBatch } from '@hayate/crds/world-size.ts';
import * as fc from 'fast-check';
import type { TrainingProgram } from '../program/define.ts';
import type { FeedSpec } from './batch.ts';
import { ProgramData } from './program-data.ts';
import { parquetDataset } from './shards/parquet-dataset.ts';
import { fixture } from './testing/shards.ts';

const range = (length: number) => Array.from({ length }, (_, at) => at);
const sampleOf = (id: number, random = () => 0) => ({ x: Float32Array.of(id, random()) });
const pairs = (ids: readonly number[]) => Float32Array.from(ids.flatMap((id) => [id, 0]));

const datasets: Record<string, TrainingProgram['data']> = {
  indexed: () => ({ numSamples: 50, getItem: sampleOf }),
  sharded: () =>
    parquetDataset(fixture('zstd.parquet'), { map: ({ id }: { id: number }, random) => sampleOf(id, random) }),
  'in-memory': () => ({ numSamples: 50, x: pairs(range(50)) }),
  'tf.data': ({ tf }) => tf.data.array(range(50).map((id) => ({ xs: [id, 0] }))),
  *iterator({ batchSize }) {
    for (let first = 0; ; first += batchSize) yield { x: pairs(range(batchSize).map((at) => first + at)) };
  },
};

function specsOf(samples: number): FeedSpec[] {
  return [{ part: 'x', name: 'x', shape: [samples, 2], dtype: 'float32', classes: undefined }];
}

describe('the micro-batches of a step', () => {
  const steps = 3;
  const splits = fc.record({
    globalBatchSize: fc.integer({ min: 3, max: 40 }),
    worldSize: fc.integer({ min: 1, max: 3 }),
    microBatchSize: fc.integer({ min: 1, max: 40 }),
  });

  for (const [name, data] of Object.entries(datasets)) {
    it(`are the rank's batch in order, followed by real samples as padding: ${name}`, async () => {
      const property = fc.asyncProperty(splits, async ({ globalBatchSize, worldSize, ...split }) => {
        const { batchSize } = splitBatch(globalBatchSize, worldSize);
        const size = Math.min(batchSize, split.microBatchSize);
        const start = { seed: 1, startStep: 0, startSample: 0, parameters: {} };
        const shard = { rank: worldSize - 1, worldSize, batchSize, globalBatchSize, steps, ...start };
        const read = async (microBatchSize: number) => {
          const source = await ProgramData.open({ data } as TrainingProgram, shard);
          const values: number[] = [];
          for await (const { feeds } of source.training(specsOf(microBatchSize), { ...shard, microBatchSize })) {
            assert.equal(feeds[0]!.length, 2 * microBatchSize);
            values.push(...feeds[0]!);
          }
          const valuesPerStep = 2 * microBatchSize * Math.ceil(batchSize / microBatchSize);
          assert.equal(values.length, steps * valuesPerStep);
          return range(steps).map((step) => values.slice(step * valuesPerStep, (step + 1) * valuesPerStep));
        };
        const whole = await read(batchSize);
        for (const [step, values] of (await read(size)).entries()) {
          assert.deepEqual(values.slice(0, 2 * batchSize), whole[step]);
          const paddingIds = values.slice(2 * batchSize).filter((_, at) => at % 2 === 0);
          assert.ok(paddingIds.every((id) => id === whole[step]!.at(-2)));
        }
      });
      await fc.assert(property, { numRuns: 15 });
    });
  }

  it('are all that is loaded of an indexed dataset, however large the batch is', async () => {
    let loaded = 0;
    const getItem = (id: number) => (loaded++, sampleOf(id));
    const shard = { rank: 0, worldSize: 1, batchSize: 8192, seed: 1, startStep: 0, startSample: 0, parameters: {} };
    const source = await ProgramData.open({ data: () => ({ numSamples: 1e6, getItem }) } as never, shard);
    await source.training(specsOf(8), { ...shard, microBatchSize: 8, steps }).next();
    assert.ok(loaded < 200, `${loaded} samples were loaded`);
  });
});
