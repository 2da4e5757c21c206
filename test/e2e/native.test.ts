import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { env } from 'node:process';
import { cachePaths } from '../../worker/engine/install/cache.ts';
import { installProblem } from '../../worker/engine/install/installed.ts';
import { cpuRelease } from '../../worker/engine/install/release.ts';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import { WorkerRig } from './worker-group.ts';

/** Environment variables that locate the installed engine. */
const engineEnv = Object.fromEntries(
  ['HOME', 'XDG_CACHE_HOME'].flatMap((name) => (env[name] ? [[name, env[name]]] : [])),
);

describe('workers on the native engine @native', function () {
  this.timeout(300_000);
  let rig: WorkerRig;

  beforeEach(() => {
    rig = new WorkerRig();
  });
  afterEach(async () => await rig.close());

  it('train mnist on four ranks to bitwise identical weights, with the predicted peak memory', async function () {
    const problem = installProblem(env);
    if (problem !== undefined) skipTest(this, problem);
    const workers = rig.start({
      worldSize: 4,
      program: { builtin: 'mnist' },
      globalBatchSize: 32,
      steps: 40,
      env: { ...engineEnv, HAYATE_ENGINE: 'native' },
    });
    const ended = await Promise.all(workers.map((worker) => worker.ended));
    assert.deepEqual(
      ended.map(({ code }) => code),
      [0, 0, 0, 0],
      workers.map(({ output }) => output).join('\n'),
    );
    const reports = rig.reports(4);
    assert.equal(new Set(reports.map(({ weightsDigest }) => weightsDigest)).size, 1);
    for (const { engine, memory } of reports) {
      assert.equal(engine, 'native');
      assert.equal(memory.measuredPeakBytes, memory.predictedPeakBytes);
    }
    const [first] = reports;
    const accuracy = first!.validation?.metrics['accuracy'];
    assert.ok(accuracy! > 0.5, `accuracy ${accuracy}`);
  });

  it('exit 15 without TensorFlow log noise if no GPU is available @gpu', async function () {
    const problem = installProblem(env, 'gpu');
    if (problem !== undefined) skipTest(this, problem);
    const [only] = rig.start({ worldSize: 1, device: 'gpu', env: { ...engineEnv, CUDA_VISIBLE_DEVICES: '' } });
    const { code, termination } = await only!.ended;
    assert.equal(code, 15, only!.output);
    assert.match(termination?.message ?? '', /the GPU cannot be used: .*npx hayate native doctor/);
    assert.doesNotMatch(only!.output, /^[EWIF]\d{4} /m);
  });

  it('exit 15 with install instructions if the engine is not installed', async () => {
    const nowhere = { HAYATE_ENGINE: 'native', XDG_CACHE_HOME: rig.directory };
    const [only] = rig.start({ worldSize: 1, env: nowhere });
    const { code, termination } = await only!.ended;
    assert.equal(code, 15, only!.output);
    assert.match(termination?.message ?? '', /npx hayate native cpu/);
  });

  it('exit 15 and name the files to remove if the installed engine fails to load', async () => {
    const { library, addonDirectory, addon } = cachePaths({ XDG_CACHE_HOME: rig.directory }, cpuRelease);
    for (const folder of [library, addonDirectory]) mkdirSync(folder, { recursive: true });
    writeFileSync(addon, 'half a downl');
    const [only] = rig.start({ worldSize: 1, env: { XDG_CACHE_HOME: rig.directory } });
    const { code, termination } = await only!.ended;
    assert.equal(code, 15, only!.output);
    assert.match(termination?.message ?? '', /cannot be loaded \(.*\); remove .* and run npx hayate native cpu/);
  });

  it('exit 15 instead of falling back if the job requests a GPU and no GPU engine is installed', async () => {
    const [only] = rig.start({ worldSize: 1, device: 'gpu', env: { XDG_CACHE_HOME: rig.directory } });
    const { code, termination } = await only!.ended;
    assert.equal(code, 15, only!.output);
    assert.deepEqual([termination?.class, termination?.reason], ['engineMissing', 'EngineMissing']);
    assert.match(termination?.message ?? '', /requests a GPU.*npx hayate native gpu.*npx hayate native doctor/);
  });

  it('exit 2 with advice if the environment conflicts with a GPU request', async () => {
    for (const env of [{ HAYATE_ENGINE: 'wasm' }, { HAYATE_DEVICE: 'cpu' }]) {
      const [only] = rig.start({ worldSize: 1, device: 'gpu', env: { XDG_CACHE_HOME: rig.directory, ...env } });
      const { code, termination } = await only!.ended;
      assert.equal(code, 2, only!.output);
      assert.match(termination?.message ?? '', new RegExp(`unset ${Object.keys(env)[0]}, or set workers.resourceName`));
    }
  });

  it('exit 2 if TF32 is requested without a GPU', async () => {
    const [only] = rig.start({ worldSize: 1, precision: 'TF32' });
    const { code, termination } = await only!.ended;
    assert.equal(code, 2, only!.output);
    assert.match(termination?.message ?? '', /training\.precision: TF32 requires a GPU/);
  });
});
