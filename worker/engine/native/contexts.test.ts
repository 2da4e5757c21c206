import assert from 'node:assert/strict';
import { env } from 'node:process';
import { Worker } from 'node:worker_threads';
import { installProblem } from '../install/installed.ts';
import { skipTest } from '../testing/skip.ts';

const module = (file: string) => JSON.stringify(new URL(file, import.meta.url).href);

/** Trains MNIST on its own engine and posts a digest of all losses and the final weights. */
const training = `
  import { createHash } from 'node:crypto';
  import { parentPort, workerData } from 'node:worker_threads';
  import { buildTraining } from ${module('../../compile/build.ts')};
  import { singleRankReducer } from ${module('../../step/loopback.ts')};
  import { runTraining } from ${module('../../step/run.ts')};
  import { loadBuiltin } from ${module('../../program/load.ts')};
  import { parseParameters } from ${module('../../program/parameters.ts')};
  import { openEngine } from ${module('../open.ts')};
  const { seed, steps } = workerData;
  const engine = await openEngine('native');
  const program = await loadBuiltin('mnist');
  const parameters = parseParameters(program, {});
  const request = { program, parameters, batchSize: 32, seed };
  const training = await buildTraining({ ...request, recycling: true, engine });
  const digest = createHash('sha256');
  const { state } = await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: training.initial,
    rank: 0,
    worldSize: 1,
    steps,
    checkpointEverySteps: Number.MAX_SAFE_INTEGER,
    clock: () => performance.now(),
    post: (message) => message.kind === 'step' && digest.update(String(message.loss)),
    stopAfter: () => undefined,
  });
  for (const { data } of state.tensors) digest.update(data);
  engine.dispose();
  parentPort.postMessage(digest.digest('hex'));`;

function train(seed: number, threads: number): Promise<string> {
  const url = new URL(`data:text/javascript,${encodeURIComponent(training)}`);
  const options = { workerData: { seed, steps: 40 }, env: { ...env, HAYATE_NATIVE_THREADS: `${threads}` } };
  const worker = new Worker(url, options);
  return new Promise((resolve, reject) => {
    worker.once('message', resolve);
    worker.once('error', reject);
    worker.once('exit', (code) => reject(new Error(`the thread exited with code ${code} before posting a result`)));
  });
}

describe('two native engine contexts in one process @native', () => {
  for (const threads of [1, 2]) {
    it(`give bitwise identical results concurrently and sequentially, with ${threads} thread(s) each`, async function () {
      const problem = installProblem(env, 'cpu');
      if (problem !== undefined) skipTest(this, problem);
      const sequential = [await train(1, threads), await train(2, threads)];
      assert.notEqual(sequential[0], sequential[1]);
      assert.deepEqual(await Promise.all([train(1, threads), train(2, threads)]), sequential);
      assert.deepEqual(await Promise.all([train(1, threads), train(1, threads)]), [sequential[0], sequential[0]]);
    });
  }
});
