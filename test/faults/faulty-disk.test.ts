import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { globSync, rmSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { podResource } from '@hayate/operator/kube/core.ts';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import { createJob, freshCluster, mnistJob, waitForJob } from '../e2e/local-cluster.ts';
import { small, type WorkerGroupOptions, WorkerRig } from '../e2e/worker-group.ts';

const overdue = ({ status }: TrainingJob) =>
  status?.conditions?.find(({ type }) => type === 'CheckpointOverdue')?.status;
const endless = { steps: 1_000_000, parameters: { batchMs: 20 } };

describe('a faulty checkpoint volume @e2e', function () {
  this.timeout(240_000);
  let rig: WorkerRig;
  let env: { LD_PRELOAD: string; FAULTS: string };
  beforeEach(function () {
    rig = new WorkerRig();
    if (process.platform !== 'linux') skipTest(this, 'LD_PRELOAD needs Linux');
    env = { LD_PRELOAD: path.join(rig.directory, 'faulty-disk.so'), FAULTS: rig.directory };
    execFileSync('cc', ['-shared', '-fPIC', '-o', env.LD_PRELOAD, path.join(import.meta.dirname, 'faulty-disk.c')]);
  });
  afterEach(() => rig.close());

  const inject = (fault: 'hang' | 'eio') => writeFileSync(path.join(rig.directory, fault), '');
  const repair = (fault: 'hang' | 'eio') => rmSync(path.join(rig.directory, fault));
  const start = (setting: WorkerGroupOptions) => rig.start({ worldSize: 1, everySteps: 5, env, ...setting })[0]!;

  it('ends the attempt on a read error, and the next attempt resumes from the checkpoint', async () => {
    await start({ steps: 10 }).ended;
    inject('eio');
    const second = start({ attempt: 2 });
    assert.equal((await second.ended).code, 17, second.output);
    assert.match(second.output, /could not read step-10\.safetensors in .*: EIO/);
    repair('eio');
    await start({ attempt: 3 }).waitForOutput(/resuming from the checkpoint of step 10/);
  });

  it('reports an overdue checkpoint if fsync hangs, and exits at the timeout', async () => {
    const worker = start({ ...endless, checkpoint: { timeoutSeconds: 4 } });
    await worker.waitForOutput(/wrote /);
    inject('hang');
    const { code, termination } = await worker.ended;
    assert.equal(code, 17, worker.output);
    assert.match(worker.output, /is overdue.*could not write the checkpoint .*: no response within 4 s/s);
    assert.ok(termination!.report!.overdueCheckpointStep! > termination!.report!.checkpoint!.step);
  });

  it('exits before the end of the grace period if the final checkpoint hangs', async () => {
    const worker = start({ ...endless, everySteps: 1_000_000, gracePeriodSeconds: 4 });
    await worker.waitForOutput(/training \d+ parameters/);
    inject('hang');
    worker.signal('SIGTERM');
    assert.equal((await worker.ended).code, 143, worker.output);
    assert.match(worker.output, /without a final checkpoint; raise terminationGracePeriodSeconds/);
  });

  it('sets CheckpointOverdue while fsync hangs, and recovers without a restart @long', async () => {
    const cluster = await freshCluster();
    try {
      const containers = [{ name: 'worker', env: Object.entries(env).map(([name, value]) => ({ name, value })) }];
      const workers = { replicas: 1, template: { spec: { containers } } };
      await createJob(
        cluster,
        mnistJob('job', { workers, training: { program: small, globalBatchSize: 8, ...endless } }),
      );
      await waitForJob(cluster, 'job', ({ status }) => status?.phase === 'Running', 90_000);
      inject('hang');
      await waitForJob(cluster, 'job', (job) => overdue(job) === 'True', 90_000);
      repair('hang');
      assert.equal((await waitForJob(cluster, 'job', (job) => overdue(job) === 'False', 90_000)).status?.attempt, 1);
    } finally {
      await cluster.remove();
    }
  });

  // A rank 0 that survives has no grace period, so checkpoint.timeoutSeconds applies to it.
  for (const [restartStrategy, deleted] of [
    ['Recreate', 'job-w1-a1'],
    ['ReplaceFailed', 'job-w0-a1'],
  ] as const) {
    it(`uses rank 0's grace period for a final checkpoint that takes 35 s, with ${restartStrategy} @long`, async () => {
      const cluster = await freshCluster();
      try {
        const containers = [{ name: 'worker', env: Object.entries(env).map(([name, value]) => ({ name, value })) }];
        const spec = {
          workers: { replicas: 2, template: { spec: { containers, terminationGracePeriodSeconds: 300 } } },
          training: { program: small, globalBatchSize: 8, ...endless },
          checkpoint: { everySteps: 1_000_000, timeoutSeconds: 20 },
          failurePolicy: { restartStrategy },
        };
        await createJob(cluster, mnistJob('job', spec));
        const until = (condition: (job: TrainingJob) => boolean) => waitForJob(cluster, 'job', condition, 90_000);
        await until(({ status }) => status?.phase === 'Running');
        inject('hang');
        const { metadata } = await cluster.client.get(podResource, 'default', deleted);
        await cluster.client.delete(podResource, 'default', metadata.name, { uid: metadata.uid! });
        await sleep(35_000);
        repair('hang');
        await until(({ status }) => status?.attempt === 2 && status.phase === 'Running');
        assert.equal(globSync('volume/**/1/step-*.safetensors', { cwd: cluster.directory }).length, 1);
      } finally {
        await cluster.remove();
      }
    });
  }
});
