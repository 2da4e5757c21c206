import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { mock } from 'node:test';
import { failureOf } from '../program/classify.ts';
import type { FeedSpec } from './batch.ts';
import { DataThread, type DataTimeouts } from './data-thread.ts';
import type { PreparedBatch } from './queue.ts';

const specs: FeedSpec[] = [
  { part: 'x', name: 'x', shape: [2, 1], dtype: 'float32', classes: undefined },
  { part: 'y', name: 'y', shape: [2], dtype: 'int32', classes: 100 },
];
const longTimeouts: DataTimeouts = { openMs: 60_000, batchMs: 60_000, slowMs: 60_000, warn: () => {} };
const shard = { rank: 1, worldSize: 2, batchSize: 2, seed: 5 };

describe('the data thread @integration', () => {
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-data-'));
  });
  after(() => rmSync(directory, { recursive: true }));

  let programs = 0;
  const open = (data: string, timeouts: Partial<DataTimeouts> = {}, others = '') => {
    const module = `program${programs++}.mjs`;
    const text = `export default {
      model: () => {},
      loss: 'sparseSoftmaxCrossEntropy',
      optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
      ${others}
      ${data}
    };`;
    writeFileSync(path.join(directory, module), text);
    const context = { ...shard, startStep: 0, startSample: 0 };
    return DataThread.open(
      { program: { module }, directory, rawParameters: {}, context },
      { ...longTimeouts, ...timeouts },
    );
  };
  const read = async (batches: AsyncIterable<PreparedBatch>): Promise<number[][]> => {
    const all: number[][] = [];
    for await (const { feeds } of batches) all.push([...(feeds[1] ?? [])]);
    return all;
  };
  const failing = async (trained: Promise<unknown>, expected = 'program'): Promise<string> => {
    const error = await trained.then(
      () => assert.fail('it did not fail'),
      (thrown: unknown) => thrown,
    );
    const { class: cause, message } = failureOf(error, 3);
    assert.equal(cause, expected);
    return message;
  };
  const steps = `
    *data({ rank, worldSize, batchSize, startStep }) {
      for (let step = startStep; ; step++) {
        const first = (step * worldSize + rank) * batchSize;
        yield { x: Float32Array.of(first, first), y: Int32Array.of(first, first + 1) };
      }
    },`;

  it('reads exactly the requested range of steps for a rank', async () => {
    const data = await open(steps);
    assert.deepEqual(data.example?.y, Int32Array.of(2, 3));
    assert.deepEqual(await read(data.training(specs, { ...shard, startStep: 0, startSample: 0, steps: 3 })), [
      [2, 3],
      [6, 7],
      [10, 11],
    ]);
    assert.deepEqual(await read(data.training(specs, { ...shard, startStep: 7, startSample: 28, steps: 8 })), [
      [30, 31],
    ]);
    await data.close();
  });

  it('reads validation data while the training data is open', async () => {
    const validationData = `validation: { data: () => ({ numSamples: 7, x: new Float32Array(7), y: Int32Array.of(0, 1, 2, 3, 4, 5, 6) }) },`;
    const data = await open(steps, undefined, validationData);
    const training = data.training(specs, { ...shard, startStep: 0, startSample: 0, steps: 1000 });
    await training.next();
    assert.deepEqual(await read(data.validationData(specs, shard)), [[2, 3], [6]]);
    assert.deepEqual([...((await training.next()).value as PreparedBatch).feeds[1]!], [6, 7]);
    await data.close();
  });

  it('reports the program line that threw, at the step that needs the batch', async () => {
    const data = await open(`*data() {
        yield { x: new Float32Array(2), y: new Int32Array(2) };
        throw new TypeError('no such file');
      },`);
    const batches = data.training(specs, { ...shard, startStep: 0, startSample: 0, steps: 9 });
    assert.equal((await batches.next()).done, false);
    const message = await failing(batches.next(), 'dataFailed');
    assert.match(message, /data of the training program threw TypeError: no such file \(at .*program\d+\.mjs:8:\d+\)/);
    await data.close();
  });

  it('reports data that ends early or has invalid batches', async () => {
    const ending = await open(`data: () => [{ x: new Float32Array(2), y: new Int32Array(2) }],`);
    const all = read(ending.training(specs, { ...shard, startStep: 0, startSample: 0, steps: 9 }));
    assert.match(await failing(all), /ended before step 2/);
    const wrong = await open(`data: () => [{ x: new Float32Array(3), y: Int32Array.of(0, 100) }],`);
    const message = await failing(read(wrong.training(specs, { ...shard, startStep: 0, startSample: 0, steps: 9 })));
    assert.match(message, /step 1: x has 3 values, but shape \[2, 1\] needs 2; y has class 100/);
    await Promise.all([ending.close(), wrong.close()]);
  });

  it('reports data that never yields, whether it is idle or busy', async () => {
    const never = open(`data: async () => { await new Promise(() => {}); },`);
    assert.match(await failing(never), /waits for a promise that never settles/);
    const busy = open(`data: () => { for (;;); },`, { openMs: 1000 });
    assert.match(await failing(busy, 'dataUnavailable'), /has not yielded its first batch in 1 s/);
    const warnings: string[] = [];
    const later = await open(
      `async *data() {
        yield { x: new Float32Array(2), y: new Int32Array(2) };
        await new Promise((resolve) => setInterval(resolve, 1e9));
      },`,
      { batchMs: 500, slowMs: 100, warn: (message) => warnings.push(message) },
    );
    const message = await failing(
      read(later.training(specs, { ...shard, startStep: 0, startSample: 0, steps: 9 })),
      'dataUnavailable',
    );
    assert.match(message, /has not yielded the batch of step 2 in 0\.5 s/);
    assert.match(warnings.at(-1) ?? '', /step 2 in 0\.1 s; training is waiting for it/);
  });

  it('restarts its timeout whenever tokenizing progresses', async () => {
    const data = `async *data() {
        const { dataScope } = await import('${new URL('./scope.ts', import.meta.url).href}');
        for (const each of [1, 'waiting', 2, 'reading', 3]) dataScope().progress(each);
        for (;;) yield { x: new Float32Array(2), y: new Int32Array(2) };
      },`;
    const reported: unknown[] = [];
    const onProgress = (rows: number | undefined) => {
      reported.push(rows);
      mock.timers.tick(900);
    };
    mock.timers.enable({ apis: ['setTimeout'] });
    try {
      await (await open(data, { openMs: 1000, onProgress })).close();
    } finally {
      mock.timers.reset();
    }
    assert.deepEqual(reported, [1, 2, undefined, 3]);
  });

  it('reports data that calls process.exit', async () => {
    assert.match(await failing(open(`data: () => process.exit(3),`)), /with code 3; it must not call process\.exit/);
  });
});
