import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { workerReport } from '@hayate/crds/worker-report.ts';
import {
  createJob,
  digests,
  freshCluster,
  isFinished,
  jobs,
  mnistJob,
  rankOf,
  waitForJob,
  workerPids,
} from './local-cluster.ts';
import { isAlive, localRankOf, rankPids } from './rank-processes.ts';
import { small, type WorkerGroupOptions, type WorkerProcess, WorkerRig } from './worker-group.ts';

/** One worker with two ranks. Trains slowly and effectively forever, so that a test can intervene. */
const single: WorkerGroupOptions = {
  worldSize: 2,
  processesPerWorker: 2,
  steps: 100_000,
  parameters: { batchMs: 20 },
  everySteps: 100_000,
};

/** Two such workers. */
const pair: WorkerGroupOptions = { ...single, worldSize: 4 };

describe('a multi-process worker @e2e', function () {
  this.timeout(240_000);
  let rig: WorkerRig;
  beforeEach(() => {
    rig = new WorkerRig();
  });
  afterEach(async () => await rig.close());

  const ends = (workers: readonly WorkerProcess[]) => Promise.all(workers.map(({ ended }) => ended));
  const outputs = (workers: readonly WorkerProcess[]) => workers.map(({ output }) => output).join('\n');
  /** Starts workers and waits until all their ranks train. */
  const started = async (setting: WorkerGroupOptions): Promise<[WorkerProcess, ...WorkerProcess[]]> => {
    const [first, ...others] = rig.start(setting);
    assert.ok(first !== undefined);
    await Promise.all([first, ...others].map((worker) => worker.waitForOutput(/(from step 0 to[^]*){2}/)));
    return [first, ...others];
  };
  /** Returns the exit codes and asserts that no rank process survived. */
  const codesOf = async (workers: readonly WorkerProcess[], ranks: readonly number[]) => {
    const all = await ends(workers);
    assert.deepEqual(ranks.filter(isAlive), [], 'rank processes leaked');
    return all.map(({ code }) => code);
  };

  it('serves telemetry for all ranks, and stops them at a common step on SIGTERM', async () => {
    const workers = await started(pair);
    const [zero, one = zero] = workers;
    for (const page of ['/healthz', '/readyz']) assert.equal((await one.get(page)).status, 200);
    const report = workerReport.parse(JSON.parse((await zero.get('/status')).text));
    assert.deepEqual([report.job.attempt, report.totalSteps], [1, 100_000]);
    assert.equal((await one.get('/status')).status, 404);
    const { text } = await one.get('/metrics');
    assert.equal(text.match(/^# TYPE hayate_step gauge$/gm)?.length, 1, text);
    assert.deepEqual(
      text.match(/^hayate_step\{.*rank="\d"/gm)?.map((line) => line.at(-2)),
      ['2', '3'],
      text,
    );

    const ranks = workers.flatMap(rankPids);
    one.signal('SIGTERM');
    assert.deepEqual(await codesOf(workers, ranks), [10, 143], outputs(workers));
    const [first, second] = await ends(workers);
    assert.match(
      second?.termination?.message ?? '',
      /^rank [23] received SIGTERM and stopped after step \d+, with all/,
    );
    const last = first?.termination?.report;
    assert.ok(last, outputs(workers));
    assert.equal(last.checkpoint?.step, last.step);
  });

  it('exits with the status of the killed rank, not of the peer that lost it', async () => {
    const workers = await started(single);
    const ranks = rankPids(workers[0]);
    process.kill(ranks[1]!, 'SIGKILL');
    assert.deepEqual(await codesOf(workers, ranks), [137], outputs(workers));
    const { termination } = await workers[0].ended;
    assert.deepEqual([termination?.class, termination?.rank, termination?.report?.totalSteps], ['killed', 1, 100_000]);
  });

  it('exits with the status of the rank whose data threw @slow', async () => {
    const workers = rig.start({ ...single, parameters: { fault: { rank: 1, step: 4, kind: 'throw' } } });
    const [end] = await ends(workers);
    assert.deepEqual(
      [end?.code, end?.termination?.class, end?.termination?.rank],
      [21, 'dataFailed', 1],
      outputs(workers),
    );
    assert.match(end?.termination?.message ?? '', /no batch of step 4/);
  });

  it('kills a rank that hangs after the others exit', async () => {
    const workers = await started({ ...single, heartbeatTimeoutSeconds: 2 });
    const ranks = rankPids(workers[0]);
    process.kill(ranks[1]!, 'SIGSTOP');
    assert.deepEqual(await codesOf(workers, ranks), [10], outputs(workers));
    assert.match((await workers[0].ended).termination?.message ?? '', /rank 1 .*silent/);
  });

  it('has no rank that outlives the launcher', async () => {
    const [worker] = await started(single);
    const ranks = rankPids(worker);
    worker.signal('SIGKILL');
    while (ranks.some(isAlive)) await sleep(50);
  });
});

describe('a job with multi-process workers @e2e', () => {
  it('matches the weights of single-process workers, despite a kill and a suspension @slow', async function () {
    this.timeout(480_000);
    const cluster = await freshCluster();
    const training = (batchMs: number) => ({ program: small, parameters: { batchMs }, globalBatchSize: 8, steps: 300 });
    const reaches = (name: string, condition: (job: TrainingJob) => boolean) =>
      waitForJob(cluster, name, condition, 200_000);
    try {
      await createJob(cluster, mnistJob('apart', { workers: { replicas: 4 }, training: training(0) }));
      assert.equal((await reaches('apart', isFinished)).status?.phase, 'Succeeded');
      const workers = { replicas: 2, processesPerWorker: 2 };
      await createJob(cluster, mnistJob('together', { workers, training: training(30) }));

      await reaches('together', ({ status }) => status?.phase === 'Running');
      const victim = workerPids(cluster.directory).find((pid) => localRankOf(pid) === 1 && rankOf(pid) === 0);
      process.kill(victim!, 'SIGKILL');
      const { status } = await reaches(
        'together',
        (job) => job.status?.attempt === 2 && job.status.phase === 'Running',
      );
      const failures = status?.failures?.map((failure) => [failure.class, failure.rank, failure.pod]);
      assert.deepEqual(failures, [['killed', 1, 'together-w0-a1']]);
      assert.deepEqual(status?.recovery?.podAttempts, { 0: 2 });

      await cluster.client.mergePatch(jobs, 'default', 'together', { spec: { suspend: true } });
      await reaches('together', (job) => job.status?.phase === 'Suspended' && job.status.workers?.created === 0);
      assert.deepEqual(workerPids(cluster.directory), []);
      await cluster.client.mergePatch(jobs, 'default', 'together', { spec: { suspend: false } });
      const end = (await reaches('together', isFinished)).status;
      assert.deepEqual([end?.phase, end?.restarts?.counted, end?.progress?.step], ['Succeeded', 1, 300]);

      const [first, ...others] = digests(cluster, 'apart');
      assert.deepEqual(
        [others, digests(cluster, 'together')],
        [
          [first, first, first],
          [first, first, first, first],
        ],
      );
    } finally {
      await cluster.remove();
    }
  });
});
