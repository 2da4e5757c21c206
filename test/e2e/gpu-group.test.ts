import assert from 'node:assert/strict';
import { readdirSync, rmSync } from 'node:fs';
import path from 'node:path';
import { env } from 'node:process';
import { setTimeout as sleep } from 'node:timers/promises';
import * as fc from 'fast-check';
import { installProblem } from '../../worker/engine/install/installed.ts';
import { type Mps, startMps } from '../../worker/engine/native/gpu/mps.ts';
import { isAlive, ranksOf } from './rank-processes.ts';
import { type GroupSetting, range, type WorkerProcess, WorkerRig } from './worker-group.ts';

/** Where the cache with the staged engine is found, and how its GPU behaves. */
const places = Object.fromEntries(
  Object.entries(env).filter(([name]) =>
    /^(HOME|XDG_CACHE_HOME|LD_PRELOAD|LD_LIBRARY_PATH|(HAYATE|EMULATED|NCCL|CUDA)_.*)$/.test(name),
  ),
) as Record<string, string>;

/** NCCL lets ranks share a GPU, and leaves room on it for the others' kernels. */
const shared = { NCCL_MULTI_RANK_GPU_ENABLE: '1', NCCL_MAX_CTAS: '8' };
const onGpus = { device: 'gpu' as const, env: { ...places, ...shared } };
/** How often a rank is killed for each number of ranks, and for how many steps they train. CONTRIBUTING.md says how to set these. */
const kills = Number(env['KILLS'] ?? 1);
const steps = Number(env['STEPS'] ?? 8);
/** Convolutions, for which a GPU has several algorithms. */
const images = {
  ...onGpus,
  program: { builtin: 'vgg16' },
  parameters: { imageSize: 32, width: 1 / 16, classes: 10 },
  steps,
  everySteps: steps / 2,
} as const;
const long: GroupSetting = { ...onGpus, steps: 100_000, parameters: { batchMs: 20 }, everySteps: 100_000 };

/** On a GPU that all ranks share, or on an emulated one: HAYATE_TEST_DEVICE=gpu. */
describe('workers whose GPUs exchange gradients @gpu', function () {
  this.timeout(180_000);
  let rig: WorkerRig;
  let mps: Mps | undefined;
  /** After a process that used it was killed, new ones can hang. */
  const restartMps = async () => {
    await mps?.stop();
    mps = await startMps(env);
    Object.assign(onGpus.env, mps?.environment);
  };
  before(function () {
    const problem = env['HAYATE_TEST_DEVICE'] === 'gpu' ? installProblem(env, 'gpu') : 'HAYATE_TEST_DEVICE is not gpu';
    if (problem === undefined) return;
    console.log(`      left out: ${problem}`);
    this.skip();
  });
  beforeEach(async () => {
    rig = new WorkerRig();
    await restartMps();
  });
  afterEach(async () => {
    await rig.close();
    await mps?.stop();
    mps = undefined;
  });

  const started = (workers: readonly WorkerProcess[]) =>
    Promise.all(workers.map((worker) => worker.says(/from step \d+ to/)));
  /** Exit codes, and whom the ranks blame. */
  const endsOf = async (workers: readonly WorkerProcess[]) => {
    const all = await Promise.all(workers.map(({ ended }) => ended));
    return all.map(({ code, termination }) => [code, termination?.blamedRank]);
  };
  const finished = (worldSize: number) => range(worldSize).map(() => [0, undefined]);
  /** As if all ranks had been killed before they could save more. */
  const forgetAllButFirstCheckpoint = () => {
    const attempts = path.join(rig.directory, 'checkpoints', 'uid-1');
    for (const name of readdirSync(attempts))
      if (/^\d+$/.test(name) && name !== '1') rmSync(path.join(attempts, name), { recursive: true });
    const first = path.join(attempts, '1');
    for (const name of readdirSync(first)) if (!name.startsWith(`step-${steps / 2}.`)) rmSync(path.join(first, name));
  };
  const outputs = (workers: readonly WorkerProcess[]) => workers.map(({ output }) => output).join('\n');
  /** For a worker of up to three processes, which usually has a GPU for each. */
  const onOneGpu = () => ({ ...onGpus.env, CUDA_VISIBLE_DEVICES: '0,0,0' });

  it('end with the same weights on all ranks, whatever the collective, and say how much they have sent', async () => {
    const digests = new Set<string>();
    for (const [at, algorithm] of (['OneShot', 'TwoShot'] as const).entries()) {
      const workers = rig.start({ ...onGpus, algorithm, attempt: at + 1, jobUid: `uid-${at}` });
      assert.deepEqual(
        await endsOf(workers),
        range(3).map(() => [0, undefined]),
        outputs(workers),
      );
      const [first] = rig.reports(3);
      assert.ok(
        first?.communication.limits?.causes !== undefined,
        'rank 0 has recorded no step by the clock of its GPU',
      );
      for (const { weightsDigest, communication, memory } of rig.reports(3)) {
        digests.add(weightsDigest);
        assert.equal(memory.measuredPeakBytes, memory.predictedPeakBytes);
        assert.ok(Object.values(communication.bytesByCollective).some((bytes) => bytes > 0));
      }
    }
    assert.equal(digests.size, 1);
  });

  it('end with the same weights if they are restarted on the way, though each measures that other algorithms are faster then', async () => {
    const setting = { ...images, worldSize: 2, globalBatchSize: 4 };
    const run = async (more: GroupSetting, fastest: number) => {
      const workers = rig.start({ ...setting, ...more, env: { ...onGpus.env, EMULATED_GPU_FASTEST: `${fastest}` } });
      assert.deepEqual(await endsOf(workers), finished(2), outputs(workers));
      return { workers, digests: rig.reports(2).map(({ weightsDigest }) => weightsDigest) };
    };
    const through = await run({}, 0);
    forgetAllButFirstCheckpoint();
    const restarted = await run({ attempt: 2 }, 1);
    for (const { output } of restarted.workers) assert.match(output, /the algorithms that this training began with/);
    assert.match(restarted.workers[0]!.output, new RegExp(`from step ${steps / 2} to ${steps}`));
    assert.deepEqual(restarted.digests, through.digests);
  });

  it("end with the same weights whether they add gradients in each other's memory, as processes of one worker do, or in messages", async () => {
    const digests = new Set<string>();
    for (const processesPerWorker of [1, 2]) {
      const workers = rig.start({
        ...images,
        worldSize: 2,
        processesPerWorker,
        globalBatchSize: 4,
        jobUid: `uid-${processesPerWorker}`,
        env: { ...(processesPerWorker === 1 ? onGpus.env : onOneGpu()), HAYATE_GPU_DETERMINISTIC: '1' },
      });
      assert.deepEqual(await endsOf(workers), finished(workers.length), outputs(workers));
      const isUsed = /add gradients in each other's GPU memory/.test(outputs(workers));
      assert.equal(isUsed, processesPerWorker === 2, outputs(workers));
      for (const { weightsDigest } of rig.reports(2)) digests.add(weightsDigest);
    }
    assert.equal(digests.size, 1);
  });

  for (const worldSize of env['KILLS'] === undefined ? [3] : [2, 3, 4]) {
    it(`end with the same weights on ${worldSize} GPUs, however often one of them is killed`, async () => {
      const setting = { ...images, worldSize, globalBatchSize: 2 * worldSize };
      const digests = () => new Set(rig.reports(worldSize).map(({ weightsDigest }) => weightsDigest));
      const through = rig.start(setting);
      await started(through);
      const startedMs = performance.now();
      assert.deepEqual(await endsOf(through), finished(worldSize), outputs(through));
      const trainingMs = performance.now() - startedMs;
      const expected = digests();
      assert.equal(expected.size, 1);

      const killed = fc.record({ victim: fc.nat(worldSize - 1), share: fc.double({ min: 0, max: 0.8, noNaN: true }) });
      const drawn = fc.sample(killed, { seed: worldSize, numRuns: kills });
      for (const [at, { victim, share }] of drawn.entries()) {
        forgetAllButFirstCheckpoint();
        await restartMps();
        const workers = rig.start({ ...setting, attempt: at + 2 });
        await started(workers);
        await sleep(share * trainingMs);
        workers[victim]?.signal('SIGKILL');
        const ends = await endsOf(workers.filter(({ rank }) => rank !== victim));
        // Who had finished before needs nobody any more.
        for (const end of ends) if (end[0] !== 0) assert.deepEqual(end, [10, victim], outputs(workers));
      }
      forgetAllButFirstCheckpoint();
      await restartMps();
      rig.forgetReports();
      const last = rig.start({ ...setting, attempt: kills + 2 });
      assert.deepEqual(await endsOf(last), finished(worldSize), outputs(last));
      assert.deepEqual(digests(), expected);
    });
  }

  it("end with the same weights although a process is killed while all add in each other's memory", async () => {
    const setting = { ...images, worldSize: 3, processesPerWorker: 3, globalBatchSize: 6, env: onOneGpu() };
    const digests = () => new Set(rig.reports(3).map(({ weightsDigest }) => weightsDigest));
    const through = rig.start(setting);
    assert.deepEqual(await endsOf(through), finished(1), outputs(through));
    const expected = digests();
    assert.equal(expected.size, 1);

    const forever = { ...long, worldSize: 3, processesPerWorker: 3, jobUid: 'uid-2' };
    for (const attempt of range(kills)) {
      await restartMps();
      const [worker] = rig.start({ ...forever, attempt: attempt + 1, env: onOneGpu() }) as [WorkerProcess];
      await worker.says(/add gradients in each other's GPU memory/);
      const ranks = ranksOf(worker);
      const victim = attempt % 3;
      const killedMs = performance.now();
      process.kill(ranks[victim] ?? 0, 'SIGKILL');
      const { code, termination, atMs } = await worker.ended;
      assert.deepEqual([code, termination?.rank], [137, victim], worker.output);
      assert.ok(atMs - killedMs < 3000, `took ${Math.round(atMs - killedMs)} ms`);
      assert.deepEqual(ranks.filter(isAlive), []);
    }
    forgetAllButFirstCheckpoint();
    await restartMps();
    rig.forgetReports();
    const last = rig.start({ ...setting, attempt: 2, env: onOneGpu() });
    assert.deepEqual(await endsOf(last), finished(1), outputs(last));
    assert.deepEqual(digests(), expected);
  });

  it('exit 10 within 2 s of the death of a rank, and name it: while they connect, and while they train', async () => {
    for (const [attempt, [victim, when]] of (
      [
        [2, /NCCL/],
        [2, /from step/],
        [0, /from step/],
      ] as const
    ).entries()) {
      const workers = rig.start({ ...long, attempt: attempt + 1 });
      await Promise.all(workers.map((worker) => worker.says(when)));
      const killedMs = performance.now();
      workers[victim]?.signal('SIGKILL');
      const survivors = workers.filter(({ rank }) => rank !== victim);
      assert.deepEqual(
        await endsOf(survivors),
        survivors.map(() => [10, victim]),
        outputs(workers),
      );
      const tookMs = performance.now() - killedMs;
      assert.ok(tookMs < 2000, `took ${Math.round(tookMs)} ms`);
    }
  });

  it('give up a rank that is silent for 2 s', async () => {
    const workers = rig.start(long);
    await started(workers);
    workers[1]?.signal('SIGSTOP');
    const survivors = workers.filter(({ rank }) => rank !== 1);
    assert.deepEqual(
      await endsOf(survivors),
      [
        [10, 1],
        [10, 1],
      ],
      outputs(workers),
    );
  });

  it('name the rank that NCCL cannot connect, and the setting that helps', async function () {
    if (env['EMULATED_GPU'] === undefined) this.skip();
    const said =
      'Error while creating shared memory segment /dev/shm/nccl-a (size 9637888), error: No space left on device (28)';
    const workers = rig.start({ ...long, env: { ...long.env, EMULATED_NCCL_PROBLEM_1: said } });
    const ends = await Promise.all(workers.map(({ ended }) => ended));
    assert.deepEqual(
      ends.map(({ code }) => code),
      [10, 15, 10],
      outputs(workers),
    );
    for (const { termination } of ends)
      assert.match(termination?.message ?? '', /rank 1 .*; raise the sizeLimit of .*\/dev\/shm/);
  });

  it('name the rank whose data all wait for', async () => {
    const parameters = { fault: { rank: 1, step: 1, kind: 'hang' } };
    const workers = rig.start({ ...long, parameters, timeoutSeconds: 3 });
    assert.deepEqual(
      await endsOf(workers),
      [
        [10, 1],
        [11, 1],
        [10, 1],
      ],
      outputs(workers),
    );
  });

  it('end with 14 where numbers are no longer finite, and with 10 elsewhere, with that rank named', async () => {
    const workers = rig.start({ ...long, parameters: { fault: { rank: 1, step: 4, kind: 'nan' } } });
    assert.deepEqual(
      await endsOf(workers),
      [
        [10, 1],
        [14, 1],
        [10, 1],
      ],
      outputs(workers),
    );
  });

  it('end at once when one is asked to while they connect', async () => {
    const workers = rig.start(long);
    await Promise.all(workers.map((worker) => worker.says(/NCCL/)));
    const askedMs = performance.now();
    workers[1]?.signal('SIGTERM');
    assert.deepEqual(
      await endsOf(workers),
      [
        [10, 1],
        [143, 1],
        [10, 1],
      ],
      outputs(workers),
    );
    assert.ok(performance.now() - askedMs < 2000);
  });
});
