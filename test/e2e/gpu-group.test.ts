import assert from 'node:assert/strict';
import { env } from 'node:process';
import { setTimeout as sleep } from 'node:timers/promises';
import * as fc from 'fast-check';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import {
  bytesSent,
  completeBoth,
  connecting,
  images,
  inOneWorker,
  isDryRun,
  kills,
  long,
  onGpus,
  otherRig,
  restartMps,
  rig,
  shareOneGpu,
  started,
  unfinished,
} from './gpu-rig.ts';
import { complete, exitsOf, outputs, programNamed } from './outcomes.ts';
import { isAlive, rankPids } from './rank-processes.ts';
import { range, type WorkerProcess } from './worker-group.ts';

describe('the results of ranks that share a GPU @gpu', function () {
  shareOneGpu(this);

  for (const worldSize of env['KILLS'] === undefined ? [2, 4] : [2, 3, 4]) {
    it(`are bitwise identical on ${worldSize} ranks despite kills, with training.deterministic`, async () => {
      const killed = fc.record({ victim: fc.nat(worldSize - 1), afterMs: fc.nat(100) });
      for (const [at, { victim, afterMs }] of fc.sample(killed, { seed: worldSize, numRuns: kills }).entries()) {
        const workers = rig.start({ ...images, ...unfinished, worldSize, attempt: at + 1 });
        await (at === 0 ? workers[0]!.waitForOutput(/wrote .*step-/) : started(workers));
        await sleep(afterMs * (1 + at));
        workers[victim]?.signal('SIGKILL');
        const ends = await exitsOf(workers.filter(({ rank }) => rank !== victim));
        for (const end of ends) assert.deepEqual(end, [10, victim], outputs(workers));
        for (const { output } of workers.slice(1)) assert.match(output, / 0 compiled, \d+ from rank 0/);
        await restartMps();
      }
      const job = { ...images, worldSize };
      const [resumed, baseline] = await completeBoth({ ...job, attempt: kills + 1 }, job);
      assert.match(resumed.workers[0]!.output, / 0 compiled, \d+ from the cache[^]*from step [1-9]/);
      assert.equal(resumed.digest, baseline.digest);
    });
  }

  it('are bitwise identical on 3 ranks in one worker despite kills', async () => {
    for (const attempt of range(kills)) {
      const [worker] = rig.start({ ...images, ...unfinished, ...inOneWorker(3), attempt: attempt + 1 }) as [
        WorkerProcess,
      ];
      await worker.waitForOutput(attempt === 0 ? /wrote .*step-/ : /from step \d+ to/);
      const ranks = rankPids(worker);
      const victim = attempt % 3;
      const killedMs = performance.now();
      process.kill(ranks[victim]!, 'SIGKILL');
      const { code, termination, atMs } = await worker.ended;
      assert.deepEqual([code, termination?.rank], [137, victim], worker.output);
      assert.ok(atMs - killedMs < 3000, `took ${Math.round(atMs - killedMs)} ms`);
      assert.deepEqual(ranks.filter(isAlive), []);
      await restartMps();
    }
    const [resumed, baseline] = await completeBoth(
      { ...images, ...inOneWorker(3), attempt: kills + 1 },
      { ...images, ...inOneWorker(3) },
    );
    assert.equal(resumed.digest, baseline.digest);
  });

  it('are bitwise identical after a survivor rejoins with its snapshot and executables', async () => {
    const job = { ...images, worldSize: 2, steps: 60, everySteps: 100 };
    const slow = { ...job, parameters: { batchMs: 100 }, rejoin: true };
    const workers = rig.start(slow);
    await workers[1]!.waitForSnapshot();
    // An abrupt exit. After SIGKILL, MPS would have to be restarted under the survivor.
    workers[0]!.closeStdin();
    await workers[0]!.ended;
    rig.replace(workers, 0, { ...slow, attempt: 2 });
    const codes = await Promise.all(workers.map(async ({ ended }) => (await ended).code));
    assert.deepEqual(codes, [0, 0], outputs(workers));
    assert.match(workers[0]!.output, / 0 compiled, [^]*in-memory snapshot of step \d+ of rank 1/);
    assert.match(workers[1]!.output, /rejoining in attempt 2[^]* 0 compiled, /);
    const { memory, weightsDigest } = rig.reports(2)[1]!;
    assert.ok((memory.devicePeakBytes ?? 0) <= memory.predictedPeakBytes, JSON.stringify(memory));
    assert.equal(weightsDigest, (await complete(otherRig, job)).digest);
  });

  it('are bitwise identical with both orders on 2 ranks, within the predicted memory', async () => {
    const runs = await completeBoth({ ...images, worldSize: 2, order: 'FIFO' }, { ...images, worldSize: 2 });
    assert.equal(runs[0].digest, runs[1].digest);
    for (const run of runs) {
      assert.ok(run.reports[0]?.communication.limits?.causes, 'rank 0 recorded no step with the GPU clock');
      assert.ok(bytesSent(run).every((bytes) => bytes > 0));
      for (const { memory } of run.reports) {
        assert.ok(
          Math.max(memory.measuredPeakBytes, memory.devicePeakBytes ?? 0) <= memory.predictedPeakBytes,
          JSON.stringify(memory),
        );
      }
    }
  });

  it('are reproducible with training.deterministic if a segment has several fused attention layers', async () => {
    const parameters = { layers: 16, heads: 2, hiddenSize: 32, sequenceLength: 32, vocabularySize: 256 };
    const job = { ...images, program: { builtin: 'gpt2' }, parameters, precision: 'BFloat16', worldSize: 2 } as const;
    const patient = { ...job, startupSeconds: 240 };
    const [first, second] = await completeBoth(patient, patient);
    assert.equal(first.digest, second.digest);
  }).timeout(600_000);

  it('are identical on all ranks without training.deterministic, with float32 and bfloat16 gradients', async () => {
    const job = { ...images, deterministic: false } as const;
    const [full, half] = await completeBoth(job, { ...job, precision: 'BFloat16', gradientPrecision: 'BFloat16' });
    const [expected, actual] = [full.reports[0]!.loss!, half.reports[0]!.loss!];
    assert.ok(actual !== expected && Math.abs(actual / expected - 1) < 0.05, `${actual}, but ${expected} in float32`);
    const share = bytesSent(half)[0]! / bytesSent(full)[0]!;
    assert.ok(Math.abs(share - 0.5) < 0.01, `sent ${share} times the bytes`);
  });

  it('equal those of an unsharded run within rounding if the optimizer is sharded, also after resuming', async () => {
    const sharded = { ...images, sharding: 'Optimizer' as const };
    const [, baseline] = await completeBoth({ ...sharded, ...inOneWorker(3), steps: 8 }, images);
    const resumed = await complete(rig, { ...sharded, attempt: 2 });
    assert.match(outputs(resumed.workers), /from step 8 /);
    const [actual, expected] = [resumed, baseline].map(({ reports }) => reports[0]?.loss);
    assert.ok(Math.abs(actual! / expected! - 1) < 1e-3, `${actual} sharded, ${expected} unsharded`);
  });

  it('equal those of an unsharded run within rounding with Hybrid, and after resuming with Full', async () => {
    // Dropout and batch normalization depend on the world size.
    const job = { ...images, worldSize: 4 };
    const hybrid = { ...job, ...inOneWorker(2), sharding: 'Hybrid' as const, worldSize: 4, steps: 8 };
    const [, baseline] = await completeBoth(hybrid, job);
    const resumed = await complete(rig, { ...job, sharding: 'Full', attempt: 2 });
    assert.match(outputs(resumed.workers), /from step 8 /);
    const [actual, expected] = [resumed, baseline].map(({ reports }) => reports[0]?.loss);
    assert.ok(Math.abs(actual! / expected! - 1) < 1e-3, `${actual} sharded, ${expected} unsharded`);
  });

  it('normalize a masked loss by the global token count, as CPU ranks do', async () => {
    const job = { program: programNamed('padded'), worldSize: 2, globalBatchSize: 4, microBatchSize: 1, steps: 6 };
    const runs = await completeBoth({ ...job, ...onGpus }, { ...job, env: { HAYATE_ENGINE: 'wasm' } });
    const [actual, expected] = runs.map(({ reports }) => reports[0]?.loss);
    assert.ok(Math.abs(actual! - expected!) < 1e-3, `${actual} on GPUs, ${expected} on CPUs`);
  });

  it('skip a step in which one rank has a NaN batch, as CPU ranks do', async () => {
    const job = {
      worldSize: 2,
      steps: 12,
      maxSkippedSteps: 1,
      parameters: { fault: { rank: 1, step: 4, kind: 'nan' } },
    };
    const runs = await completeBoth({ ...job, ...onGpus }, { ...job, env: { HAYATE_ENGINE: 'wasm' } });
    assert.match(outputs(runs[0].workers), /skipped step 5 /);
    const [actual, expected] = runs.map(({ reports }) => reports[0]?.loss);
    assert.ok(Math.abs(actual! - expected!) < 1e-3, `${actual} on GPUs, ${expected} on CPUs`);
  });

  it('are not saved if a gradient is not finite: exit 14, naming the variable', async () => {
    const workers = rig.start({ ...onGpus, program: programNamed('singular'), worldSize: 2, everySteps: 1 });
    const ends = await Promise.all(workers.map(({ ended }) => ended));
    assert.ok(
      ends.some(({ code }) => code === 14),
      outputs(workers),
    );
    // The host all-reduce detects it before the update does.
    const expected = isDryRun ? /gradients that are NaN or infinite, for layer/ : /the gradient of dense/;
    for (const { termination } of ends) assert.match(termination?.message ?? '', expected);
    assert.deepEqual(rig.checkpoints(), []);
  });

  it('are not saved if the GPU is out of memory: exit 12', async function () {
    if (isDryRun) skipTest(this, 'the CPU plugin has no memory limit');
    const [only] = rig.start({ ...onGpus, program: programNamed('exhausting'), worldSize: 1, everySteps: 1 });
    const { code, termination } = await only!.ended;
    assert.equal(code, 12, only!.output);
    assert.match(termination?.message ?? '', /memory/);
    assert.deepEqual(rig.checkpoints(), []);
  });
});

describe('after a fault, ranks that share a GPU @gpu', function () {
  shareOneGpu(this);

  it('exit 10 within 2 s and name a rank that dies during connection or training', async () => {
    for (const [attempt, [victim, when]] of (
      [
        [2, connecting],
        [2, /from step/],
        [0, /from step/],
      ] as const
    ).entries()) {
      if (attempt > 0) await restartMps();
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
    const workers = rig.start({ ...long, heartbeatTimeoutSeconds: 2 });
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

  it('exit 15 and name the setting to change if NCCL cannot connect them', async function () {
    if (isDryRun) skipTest(this, 'the CPU plugin does not use NCCL');
    const workers = rig.start({ ...long, env: { ...long.env, NCCL_MULTI_RANK_GPU_ENABLE: '0' } });
    const ends = await Promise.all(workers.map(({ ended }) => ended));
    assert.ok(
      ends.some(({ code }) => code === 15),
      outputs(workers),
    );
    for (const { termination } of ends) assert.match(termination?.message ?? '', /HAYATE_SHARE_GPU/);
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
    await Promise.all(workers.map((worker) => worker.waitForOutput(connecting)));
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
