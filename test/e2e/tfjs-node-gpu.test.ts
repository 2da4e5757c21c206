import assert from 'node:assert/strict';
import { existsSync, mkdirSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { env } from 'node:process';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import { cacheRoot } from '../../worker/install/cache.ts';
import { stockPaths } from '../bench/stock-tensorflow/paths.ts';
import { complete, outputs } from './outcomes.ts';
import { WorkerRig } from './worker-group.ts';

const job = {
  device: 'gpu',
  env: { HAYATE_ENGINE: 'node', XDG_CACHE_HOME: path.resolve(cacheRoot(env), '../..') },
} as const;

/** tfjs-node-gpu is tfjs-node with another libtensorflow, so the CPU build stands in for it. No GPU is used. */
describe('a GPU job with HAYATE_ENGINE=node, on the CPU build of tfjs-node @native @slow', function () {
  this.timeout(90_000);
  let rig: WorkerRig;
  before(function () {
    if (!existsSync(stockPaths(env).directory)) skipTest(this, 'run npm run bench -- stock-setup');
  });
  beforeEach(() => {
    rig = new WorkerRig();
  });
  afterEach(() => rig.close());

  function installPackage(reportsGpu: boolean): void {
    const directory = path.join(rig.directory, 'node_modules/@tensorflow/tfjs-node-gpu');
    const required = (file: string) => `require(${JSON.stringify(path.resolve(import.meta.dirname, file))})`;
    mkdirSync(directory, { recursive: true });
    writeFileSync(
      path.join(directory, 'index.js'),
      `${required('../bench/stock-tensorflow/backend.ts')}.openStockBackend({ device: 'cpu', precision: 'float32' });
      ${required('../../node_modules/@tensorflow/tfjs-core')}.findBackend('tensorflow').isUsingGpuDevice = ${reportsGpu};`,
    );
  }

  it('all-reduces through the host, and matches the wasm engine', async () => {
    installPackage(true);
    const { workers, reports } = await complete(rig, { ...job, worldSize: 2, precision: 'BFloat16' });
    assert.match(outputs(workers), /all-reduce uses TCP/);
    assert.match(outputs(workers), /engine node ignores training.precision BFloat16 and computes in float32/);
    const { engine, device, precision, loss } = reports[0]!;
    assert.deepEqual([engine, device, precision], ['node', 'gpu', 'float32']);
    const wasm = await complete(rig, { worldSize: 2, jobUid: 'wasm', env: { HAYATE_ENGINE: 'wasm' } });
    assert.ok(Math.abs(loss! - wasm.reports[0]!.loss!) < 1e-4);
  });

  it('exits 15 if the package is missing or finds no GPU', async () => {
    for (const expected of [/npm install @tensorflow\/tfjs-node-gpu@4/, /found no usable GPU/]) {
      const [only] = rig.start({ ...job, worldSize: 1 });
      const { code, termination } = await only!.ended;
      assert.equal(code, 15, only!.output);
      assert.match(termination?.message ?? '', expected);
      installPackage(false);
    }
  });
});
