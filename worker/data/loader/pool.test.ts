import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import type { FeedSpec } from '../batch.ts';
import { DataThread } from '../data-thread.ts';

/**
 * On a loader thread, `x` counts the samples since the last event loop turn. On the data thread it is 0, and loading
 * is slow after the 32 samples of the example batch: a whole batch would take 100 s.
 */
const program = `import { threadName } from 'node:worker_threads';
  const lock = new Int32Array(new SharedArrayBuffer(4));
  let calls = 0;
  function getItem() {
    const isLoader = threadName === 'loader';
    if (++calls > 32 || isLoader) Atomics.wait(lock, 0, 0, isLoader ? 0.1 : 10);
    if (isLoader && calls === 1) setImmediate(() => (calls = 0));
    return { x: Float32Array.of(isLoader ? calls : 0) };
  }
  export default { model() {}, optimizer() {}, loss: 'mse', data: () => ({ numSamples: 10_000, getItem }) };`;

describe('the loader pool @integration', () => {
  it('moves the prefetch backlog to a new thread, which lets finalizers run between chunks', async function () {
    this.timeout(150_000);
    await using resources = new AsyncDisposableStack();
    const directory = mkdtempSync(path.join(tmpdir(), 'hayate-pool-'));
    resources.defer(() => rmSync(directory, { recursive: true }));
    writeFileSync(path.join(directory, 'program.mjs'), program);
    const context = { rank: 0, worldSize: 1, batchSize: 10_000, seed: 1, startStep: 0, startSample: 0 };
    process.env['HAYATE_LOADER_THREADS'] = '1';
    const opening = DataThread.open(
      { program: { module: 'program.mjs' }, directory, rawParameters: {}, context },
      { openMs: 150_000, batchMs: 150_000, slowMs: 150_000, warn: assert.fail },
    );
    delete process.env['HAYATE_LOADER_THREADS'];
    const data = resources.adopt(await opening, (thread) => thread.close());

    const spec: FeedSpec = { part: 'x', name: 'x', shape: [10_000, 1], dtype: 'float32', classes: undefined };
    const { value: batch } = await data.training([spec], { ...context, steps: 1 }).next();
    const x = batch?.feeds[0] ?? assert.fail('no batch');
    assert.notEqual(x.at(-1), 0);
    // A chunk has 32 samples, and the next one may be scheduled before the counter's reset.
    assert.ok(Math.max(...x) <= 64, `${Math.max(...x)} samples without an event loop turn`);
  });
});
