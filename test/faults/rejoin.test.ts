import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { createJob, freshCluster, jobOf, rankOf, waitForJob, workerPids } from '../e2e/local-cluster.ts';
import { complete, outputs } from '../e2e/outcomes.ts';
import { controlAddress, nextHostPorts, type WorkerProcess, WorkerRig } from '../e2e/worker-group.ts';
import { faultyJob, program, waitForReport } from './jobs.ts';

describe('a group whose failed workers are replaced @e2e', function () {
  this.timeout(300_000);
  let rig: WorkerRig;
  beforeEach(() => {
    rig = new WorkerRig();
  });
  afterEach(() => rig.close());

  const succeed = async (workers: WorkerProcess[]) => {
    for (const { ended } of workers) assert.equal((await ended).code, 0, outputs(workers));
  };

  it('survives a silent worker and then the loss of rank 0 during that recovery, and fences the former @slow', async () => {
    const job = { program, worldSize: 3, steps: 60 };
    const slow = {
      ...job,
      parameters: { batchMs: 100 },
      heartbeatTimeoutSeconds: 300,
      timeoutSeconds: 300,
      rejoin: true,
    };
    const workers = rig.start(slow);
    const silent = workers[1]!;
    await workers[2]!.waitForSnapshot();
    silent.signal('SIGSTOP');
    rig.replace(workers, 1, { ...slow, attempt: 2 });
    await workers[2]!.waitForOutput(/rejoining in attempt 2/);
    workers[0]!.signal('SIGKILL');
    rig.replace(workers, 0, { ...slow, attempt: 3 });
    await workers[0]!.waitForOutput(/in-memory snapshot of step \d+ of rank 2/);
    silent.signal('SIGCONT');
    await succeed(workers);
    assert.doesNotMatch(silent.output, /rejoining|finished/);
    assert.doesNotMatch(workers[0]!.output, /training data has changed/);
    assert.equal(rig.reports(3)[0]?.weightsDigest, (await complete(rig, { ...job, jobUid: 'undisturbed' })).digest);
  });

  it('keeps the snapshot of a survivor that is stopped, as a checkpoint @slow', async () => {
    const job = { program, worldSize: 2, steps: 60, everySteps: 1000 };
    const workers = rig.start({ ...job, parameters: { batchMs: 100 }, rejoin: true });
    const survivor = workers[1]!;
    await survivor.waitForSnapshot();
    workers[0]!.signal('SIGKILL');
    await survivor.waitForOutput(/waiting for its replacement/);
    await sleep(3000);
    survivor.signal('SIGTERM');
    assert.equal((await survivor.ended).code, 143, survivor.output);
    const [, step] =
      /wrote the in-memory snapshot to \S*step-(\d+)/.exec(survivor.output) ?? assert.fail(survivor.output);
    const resumed = rig.start({ ...job, attempt: 2 });
    await succeed(resumed);
    assert.match(resumed[0]!.output, new RegExp(`resuming from the checkpoint of step ${step}\\b`));
    assert.equal(rig.reports(2)[0]?.weightsDigest, (await complete(rig, { ...job, jobUid: 'undisturbed' })).digest);
  });

  it('forms although DNS does not resolve rank 0', async () => {
    const config = rig.config({ worldSize: 2, steps: 1 });
    const ports = [nextHostPorts(), nextHostPorts()];
    const hostsFile = path.join(rig.directory, 'hosts.json');
    writeFileSync(hostsFile, JSON.stringify({ [config.peers[1]!]: controlAddress(ports[1]!) }));
    await succeed(ports.map((each, rank) => rig.startOne(config, rank, each, { HAYATE_HOSTS_FILE: hostsFile })));
  });
});

describe('a job with a sharded optimizer whose rank 0 hangs @long', () => {
  it('replaces that pod before its liveness probe fails, and resumes from the checkpoint', async function () {
    this.timeout(400_000);
    const cluster = await freshCluster();
    try {
      const spec = {
        workers: { replicas: 2 },
        communication: { heartbeatTimeoutSeconds: 4 },
        memory: { sharding: 'Optimizer' },
      };
      await createJob(cluster, faultyJob('job', { parameters: { batchMs: 100 } }, spec));
      await waitForJob(cluster, 'job', ({ status }) => status?.phase === 'Running', 200_000);
      await waitForReport(cluster, 'job', ({ checkpoint }) => (checkpoint?.step ?? 0) >= 30);
      process.kill(workerPids(cluster.directory).find((pid) => rankOf(pid) === 0)!, 'SIGSTOP');
      assert.ok((await waitForReport(cluster, 'job', ({ job }) => job.attempt > 1)).step > 30);
      const { status } = await jobOf(cluster, 'job');
      assert.deepEqual(status?.recovery?.podAttempts, { 0: 2 });
      assert.partialDeepStrictEqual(status?.failures, [{ class: 'unresponsive', rank: 0 }]);
    } finally {
      await cluster.remove();
    }
  });
});
