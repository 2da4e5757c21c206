import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { openTestEngine } from '../engine/testing/test-engines.ts';
import type { TrainingProgram } from '../program/define.ts';
import type { FeedSpec } from './batch.ts';
import { ProgramData } from './program-data.ts';

type Data = TrainingProgram['data'];
type Tf = Parameters<Data>[0]['tf'];

const samples = 24;
const batchSize = 3;
const worldSize = 2;
const stepsPerEpoch = samples / batchSize / worldSize;
const specs: FeedSpec[] = [{ part: 'x', name: 'x', shape: [batchSize, 1], dtype: 'float32', classes: undefined }];
const all = Array.from({ length: samples }, (_, id) => id);
const sorted = (ids: readonly number[]) => ids.toSorted((a, b) => a - b);

/** Draws each sample only when it is read, so that other stages may draw between two samples. */
function* drawn() {
  const left = [...all];
  while (left.length > 0) yield left.splice(Math.floor(Math.random() * left.length), 1)[0]!;
}

/** Returns the ids that the ranks get together, for each batch. Each rank opens the data that `dataOf` returns. */
async function batchesOf(dataOf: (rank: number) => Data, part: 'training' | 'validation', startStep = 0, seed = 1) {
  const batches: number[][] = [];
  for (let rank = 0; rank < worldSize; rank++) {
    const startSample = startStep * batchSize * worldSize;
    const shard = { parameters: {}, rank, worldSize, batchSize, seed, startStep, startSample };
    const data = dataOf(rank);
    const opened = await ProgramData.open({ data, validation: { data } } as TrainingProgram, shard);
    const steps = 3 * stepsPerEpoch;
    const read =
      part === 'training' ? opened.training(specs, { ...shard, steps }) : opened.validationData(specs, shard);
    let at = 0;
    for await (const { feeds } of read) (batches[at++] ??= []).push(...feeds[0]!);
  }
  return batches;
}

const epochsOf = (batches: number[][]) =>
  [0, 1, 2].map((epoch) => batches.slice(epoch * stepsPerEpoch, (epoch + 1) * stepsPerEpoch).flat());

describe('a stream that shuffles with Math.random', () => {
  before(() => openTestEngine('wasm'));
  const generated = (tf: Tf) =>
    tf.data.generator(function* () {
      for (const id of drawn()) yield { xs: [id] };
    });
  const pipelines: Record<string, (rank: number) => Data> = {
    samples:
      () =>
      ({ tf }) =>
        generated(tf),
    'prefetched batches':
      () =>
      ({ tf }) =>
        generated(tf).prefetch(5).batch(2).prefetch(2),
    'augmented samples that each rank reads at its own pace':
      (rank) =>
      ({ tf }) =>
        tf.data
          .generator(async function* () {
            for (const id of drawn()) yield await sleep(rank * 2, { xs: [id] });
          })
          .prefetch(4)
          .mapAsync(async (element) => {
            await sleep(2 - rank * 2);
            Math.random();
            return element;
          }),
  };

  for (const [name, dataOf] of Object.entries(pipelines)) {
    it(`trains each of its ${name} once per epoch, in another order each time`, async () => {
      const epochs = epochsOf(await batchesOf(dataOf, 'training'));
      assert.deepEqual(epochs.map(sorted), [all, all, all]);
      assert.equal(new Set(epochs.map(String)).size, 3);
    });

    it(`validates each of its ${name} once`, async () => {
      assert.deepEqual(sorted((await batchesOf(dataOf, 'validation')).flat()), all);
    });
  }

  it('resumes in the middle of a later epoch with the same order, which follows the seed', async () => {
    const dataOf = pipelines['prefetched batches']!;
    const whole = await batchesOf(dataOf, 'training');
    assert.deepEqual(await batchesOf(dataOf, 'training', 9), whole.slice(9));
    assert.notDeepEqual(await batchesOf(dataOf, 'training', 0, 2), whole);
  });

  it('validates each sample of a plain generator once', async () => {
    const data = function* () {
      for (const id of drawn()) yield { x: Float32Array.of(id) };
    };
    assert.deepEqual(sorted((await batchesOf(() => data, 'validation')).flat()), all);
  });
});
