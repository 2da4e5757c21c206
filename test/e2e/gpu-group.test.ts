import assert from 'node:assert/strict';
import { readdirSync, rmSync } from 'node:fs';
import path from 'node:path';
import { env } from 'node:process';
import { setTimeout as sleep } from 'node:timers/promises';
import * as fc from 'fast-check';
import { installProblem } from '../../worker/engine/install/installed.ts';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import { type Mps, startMps } from '../../worker/engine/xla/nccl/mps.ts';
import { isAlive, rankPids } from './rank-processes.ts';
import { range, type WorkerGroupOptions, type WorkerProcess, WorkerRig } from './worker-group.ts';

/** Environment variables that locate the installed engine and configure its GPU. */
const engineEnv = Object.fromEntries(
  Object.entries(env).filter(([name]) =>
    /^(HOME|XDG_CACHE_HOME|LD_PRELOAD|LD_LIBRARY_PATH|(HAYATE|EMULATED|NCCL|CUDA)_.*)$/.test(name),
  ),
) as Record<string, string>;

/** Lets NCCL ranks share a GPU, and leaves capacity for the other ranks' kernels. */
const shared = { NCCL_MULTI_RANK_GPU_ENABLE: '1', NCCL_MAX_CTAS: '8' };
const onGpus = { device: 'gpu' as const, env: { ...engineEnv, ...shared } };
/** Kills per world size, and steps per run. See CONTRIBUTING.md. */
const kills = Number(env['KILLS'] ?? 1);
const steps = Number(env['STEPS'] ?? 8);
/** A convolutional model, so that the GPU can choose between algorithms. */
const images = {
  ...onGpus,
  program: { builtin: 'vgg16' },
  parameters: { imageSize: 32, width: 1 / 16, classes: 10 },
  steps,
  everySteps: steps / 2,
} as const;
const long: WorkerGroupOptions = { ...onGpus, steps: 100_000, parameters: { batchMs: 20 }, everySteps: 100_000 };

/** Requires HAYATE_TEST_DEVICE=gpu. All ranks share one real or emulated GPU. */
describe('workers with GPU all-reduce @gpu', function () {
  this.timeout(180_000);
  let rig: WorkerRig;
  let mps: Mps | undefined;
  /** New MPS clients can hang after a client was killed. */
  const restartMps = async () => {
    await mps?.stop();
    mps = await startMps(env);
    Object.assign(onGpus.env, mps?.environment);
  };
  before(function () {
    const problem = env['HAYATE_TEST_DEVICE'] === 'gpu' ? installProblem(env, 'gpu') : 'HAYATE_TEST_DEVICE is not gpu';
    if (problem === undefined) return;
    console.log(`      skipped: ${problem}`);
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
    Promise.all(workers.map((worker) => worker.waitForOutput(/from step \d+ to/)));
  /** Each worker's exit code and blamed rank. */
  const exitsOf = async (workers: readonly WorkerProcess[]) => {
    const all = await Promise.all(workers.map(({ ended }) => ended));
    return all.map(({ code, termination }) => [code, termination?.blamedRank]);
  };
  const finished = (worldSize: number) => range(worldSize).map(() => [0, undefined]);
  /** Simulates all ranks being killed after the first checkpoint. */
  const keepOnlyFirstCheckpoint = () => {
    const attempts = path.join(rig.directory, 'checkpoints', 'uid-1');
    for (const name of readdirSync(attempts))
      if (/^\d+$/.test(name) && name !== '1') rmSync(path.join(attempts, name), { recursive: true });
    const first = path.join(attempts, '1');
    for (const name of readdirSync(first)) if (!name.startsWith(`step-${steps / 2}.`)) rmSync(path.join(first, name));
  };
  const outputs = (workers: readonly WorkerProcess[]) => workers.map(({ output }) => output).join('\n');
  /** Maps up to three processes of a worker to the same GPU. */
  const onOneGpu = () => ({ ...onGpus.env, CUDA_VISIBLE_DEVICES: '0,0,0' });

  it('produce identical weights with every collective, and report bytes sent', async () => {
    const digests = new Set<string>();
    for (const [at, algorithm] of (['OneShot', 'TwoShot'] as const).entries()) {
      const workers = rig.start({ ...onGpus, algorithm, attempt: at + 1, jobUid: `uid-${at}` });
      assert.deepEqual(
        await exitsOf(workers),
        range(3).map(() => [0, undefined]),
        outputs(workers),
      );
      const [first] = rig.reports(3);
      assert.ok(first?.communication.limits?.causes !== undefined, 'rank 0 recorded no step with the GPU clock');
      for (const { weightsDigest, communication, memory } of rig.reports(3)) {
        digests.add(weightsDigest);
        assert.equal(memory.measuredPeakBytes, memory.predictedPeakBytes);
        assert.ok(Object.values(communication.bytesByCollective).some((bytes) => bytes > 0));
      }
    }
    assert.equal(digests.size, 1);
  });

  it('normalize a masked loss by the global token count, as CPU ranks do', async () => {
    const program = { module: path.resolve(import.meta.dirname, 'programs/padded.ts') };
    const lossOf = async (options: WorkerGroupOptions) => {
      const workers = rig.start({ program, worldSize: 2, globalBatchSize: 2, steps: 12, ...options });
      assert.deepEqual(await exitsOf(workers), finished(2), outputs(workers));
      return rig.reports(2)[0]?.loss ?? Number.NaN;
    };
    const expected = await lossOf({ jobUid: 'cpu', env: { HAYATE_ENGINE: 'wasm' } });
    rig.clearReports();
    const actual = await lossOf(onGpus);
    assert.ok(Math.abs(actual - expected) < 1e-3, `${actual} on GPUs, ${expected} on CPUs`);
  });

  it('produce identical weights after a restart, even if autotuning would now pick other algorithms', async () => {
    const setting = { ...images, worldSize: 2, globalBatchSize: 4 };
    const run = async (more: WorkerGroupOptions, fastest: number) => {
      const workers = rig.start({ ...setting, ...more, env: { ...onGpus.env, EMULATED_GPU_FASTEST: `${fastest}` } });
      assert.deepEqual(await exitsOf(workers), finished(2), outputs(workers));
      return { workers, digests: rig.reports(2).map(({ weightsDigest }) => weightsDigest) };
    };
    const baseline = await run({}, 0);
    keepOnlyFirstCheckpoint();
    const restarted = await run({ attempt: 2 }, 1);
    for (const { output } of restarted.workers)
      assert.match(output, /reusing the convolution algorithms that this run started with/);
    assert.match(restarted.workers[0]!.output, new RegExp(`from step ${steps / 2} to ${steps}`));
    assert.deepEqual(restarted.digests, baseline.digests);
  });

  it('produce identical weights with peer-to-peer memory access and with messages', async () => {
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
      assert.deepEqual(await exitsOf(workers), finished(workers.length), outputs(workers));
      const isUsed = /all-reduce through peer-to-peer GPU memory/.test(outputs(workers));
      assert.equal(isUsed, processesPerWorker === 2, outputs(workers));
      for (const { weightsDigest } of rig.reports(2)) digests.add(weightsDigest);
    }
    assert.equal(digests.size, 1);
  });

  for (const worldSize of env['KILLS'] === undefined ? [3] : [2, 3, 4]) {
    it(`produce identical weights on ${worldSize} GPUs despite repeated kills`, async () => {
      const setting = { ...images, worldSize, globalBatchSize: 2 * worldSize };
      const digests = () => new Set(rig.reports(worldSize).map(({ weightsDigest }) => weightsDigest));
      const baseline = rig.start(setting);
      await started(baseline);
      const startedMs = performance.now();
      assert.deepEqual(await exitsOf(baseline), finished(worldSize), outputs(baseline));
      const trainingMs = performance.now() - startedMs;
      const expected = digests();
      assert.equal(expected.size, 1);

      const killed = fc.record({ victim: fc.nat(worldSize - 1), share: fc.double({ min: 0, max: 0.8, noNaN: true }) });
      const samples = fc.sample(killed, { seed: worldSize, numRuns: kills });
      for (const [at, { victim, share }] of samples.entries()) {
        keepOnlyFirstCheckpoint();
        await restartMps();
        const workers = rig.start({ ...setting, attempt: at + 2 });
        await started(workers);
        await sleep(share * trainingMs);
        workers[victim]?.signal('SIGKILL');
        const ends = await exitsOf(workers.filter(({ rank }) => rank !== victim));
        // A rank that had already finished exits 0.
        for (const end of ends) if (end[0] !== 0) assert.deepEqual(end, [10, victim], outputs(workers));
      }
      keepOnlyFirstCheckpoint();
      await restartMps();
      rig.clearReports();
      const last = rig.start({ ...setting, attempt: kills + 2 });
      assert.deepEqual(await exitsOf(last), finished(worldSize), outputs(last));
      assert.deepEqual(digests(), expected);
    });
  }

  it('produce identical weights after a kill during peer-to-peer all-reduce', async () => {
    const setting = { ...images, worldSize: 3, processesPerWorker: 3, globalBatchSize: 6, env: onOneGpu() };
    const digests = () => new Set(rig.reports(3).map(({ weightsDigest }) => weightsDigest));
    const baseline = rig.start(setting);
    assert.deepEqual(await exitsOf(baseline), finished(1), outputs(baseline));
    const expected = digests();
    assert.equal(expected.size, 1);

    const forever = { ...long, worldSize: 3, processesPerWorker: 3, jobUid: 'uid-2' };
    for (const attempt of range(kills)) {
      await restartMps();
      const [worker] = rig.start({ ...forever, attempt: attempt + 1, env: onOneGpu() }) as [WorkerProcess];
      await worker.waitForOutput(/all-reduce through peer-to-peer GPU memory/);
      const ranks = rankPids(worker);
      const victim = attempt % 3;
      const killedMs = performance.now();
      process.kill(ranks[victim] ?? 0, 'SIGKILL');
      const { code, termination, atMs } = await worker.ended;
      assert.deepEqual([code, termination?.rank], [137, victim], worker.output);
      assert.ok(atMs - killedMs < 3000, `took ${Math.round(atMs - killedMs)} ms`);
      assert.deepEqual(ranks.filter(isAlive), []);
    }
    keepOnlyFirstCheckpoint();
    await restartMps();
    rig.clearReports();
    const last = rig.start({ ...setting, attempt: 2, env: onOneGpu() });
    assert.deepEqual(await exitsOf(last), finished(1), outputs(last));
    assert.deepEqual(digests(), expected);
  });

  it('exit 10 within 2 s and name a rank that dies during connection or training', async () => {
    for (const [attempt, [victim, when]] of (
      [
        [2, /NCCL/],
        [2, /from step/],
        [0, /from step/],
      ] as const
    ).entries()) {
      const workers = rig.start({ ...long, attempt: attempt + 1 });
      await Promise.all(workers.map((worker) => worker.waitForOutput(when)));
      const killedMs = performance.now();
      workers[victim]?.signal('SIGKILL');
      const survivors = workers.filter(({ rank }) => rank !== victim);
      assert.deepEqual(
        await exitsOf(survivors),
        survivors.map(() => [10, victim]),
        outputs(workers),
      );
      const tookMs = performance.now() - killedMs;
      assert.ok(tookMs < 2000, `took ${Math.round(tookMs)} ms`);
    }
  });

  it('declare a rank lost after 2 s without heartbeats', async () => {
    const workers = rig.start(long);
    await started(workers);
    workers[1]?.signal('SIGSTOP');
    const survivors = workers.filter(({ rank }) => rank !== 1);
    assert.deepEqual(
      await exitsOf(survivors),
      [
        [10, 1],
        [10, 1],
      ],
      outputs(workers),
    );
  });

  it('name the rank that NCCL cannot connect, and the setting to change', async function () {
    if (env['EMULATED_GPU'] === undefined) skipTest(this, 'only the emulated GPU can inject this fault');
    const ncclError =
      'Error while creating shared memory segment /dev/shm/nccl-a (size 9637888), error: No space left on device (28)';
    const workers = rig.start({ ...long, env: { ...long.env, EMULATED_NCCL_PROBLEM_1: ncclError } });
    const ends = await Promise.all(workers.map(({ ended }) => ended));
    assert.deepEqual(
      ends.map(({ code }) => code),
      [10, 15, 10],
      outputs(workers),
    );
    for (const { termination } of ends)
      assert.match(termination?.message ?? '', /rank 1 .*; raise the sizeLimit of .*\/dev\/shm/);
  });

  it('name the rank whose data loader hangs', async () => {
    const parameters = { fault: { rank: 1, step: 1, kind: 'hang' } };
    const workers = rig.start({ ...long, parameters, timeoutSeconds: 10 });
    assert.deepEqual(
      await exitsOf(workers),
      [
        [10, 1],
        [20, 1],
        [10, 1],
      ],
      outputs(workers),
    );
  });

  it('exit 14 on the rank with non-finite values and 10 on the others, naming that rank', async () => {
    const workers = rig.start({ ...long, parameters: { fault: { rank: 1, step: 4, kind: 'nan' } } });
    assert.deepEqual(
      await exitsOf(workers),
      [
        [10, 1],
        [14, 1],
        [10, 1],
      ],
      outputs(workers),
    );
  });

  it('exit immediately on SIGTERM while connecting', async () => {
    const workers = rig.start(long);
    await Promise.all(workers.map((worker) => worker.waitForOutput(/NCCL/)));
    const signalledMs = performance.now();
    workers[1]?.signal('SIGTERM');
    assert.deepEqual(
      await exitsOf(workers),
      [
        [10, 1],
        [143, 1],
        [10, 1],
      ],
      outputs(workers),
    );
    assert.ok(performance.now() - signalledMs < 2000);
  });
});
