import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import type { FeedSpec } from '../batch.ts';
import { DataThread } from '../data-thread.ts';

/** `x` is 1 on a loader thread. The data thread is slow after the first batch, and would need 100 s for a second. */
const program = `import { threadName } from 'node:worker_threads';
  let calls = 0;
  function getItem() {
    const isLoader = threadName === 'loader';
    if (!isLoader && ++calls > 10_000) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
    return { x: Float32Array.of(isLoader) };
  }
  export default { model() {}, optimizer() {}, loss: 'mse', data: () => ({ numSamples: 10_000, getItem }) };`;

describe('the loader pool @integration', () => {
  it('gives chunks that were prefetched before a thread started to that thread', async function () {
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
    assert.equal(batch?.feeds[0]?.at(-1), 1);
  });
});
