import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { podResource } from '@hayate/operator/kube/core.ts';
import { createJob, freshCluster, isFinished, jobOf, jobs, mnistJob, waitForJob } from './local-cluster.ts';

describe('persistence across pods and jobs @e2e', function () {
  this.timeout(240_000);
  let cluster: Awaited<ReturnType<typeof freshCluster>>;
  before(async () => {
    cluster = await freshCluster();
  });
  after(async () => await cluster?.remove());

  /** Runs a job to completion and returns its UID. */
  const train = async (name: string, checkpoint: object = {}, spec: object = {}) => {
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 8, steps: 4 };
    await createJob(cluster, mnistJob(name, { workers: { replicas: 1 }, training, checkpoint, ...spec }));
    const job = await waitForJob(cluster, name, isFinished, 60_000);
    assert.equal(job.status?.phase, 'Succeeded', JSON.stringify(job.status));
    return job.metadata.uid;
  };
  const remove = async (name: string) => {
    const { uid } = (await jobOf(cluster, name)).metadata;
    await cluster.client.delete(jobs, 'default', name, { uid });
  };
  const kept = (known: string[]) =>
    readdirSync(path.join(cluster.directory, 'volume/checkpoints')).filter((uid) => known.includes(uid));

  it('does not retrain a job that finished unobserved and whose pods are gone', async () => {
    await train('unseen', {}, { cleanup: { pods: 'All' } });
    const pods = () => cluster.client.list(podResource, { namespace: 'default' });
    while ((await pods()).items.length > 0) await sleep(50);
    const before = (await jobOf(cluster, 'unseen')).status;
    // The status that an operator would find after being down since the workers started. It has a later attempt, since
    // this operator remembers that the first has succeeded.
    const conditions = before?.conditions?.map((condition) => ({
      ...condition,
      status: condition.type === 'Accepted' || condition.type === 'Running' ? 'True' : 'False',
    }));
    const workers = { ...before?.workers, created: 1, ready: 1, succeeded: 0, summary: '1/1' };
    const unknown = { completionTime: null, progress: null, checkpoint: null };
    const status = { ...before, attempt: 2, phase: 'Running', conditions, workers, ...unknown };
    await cluster.client.patchStatus(jobs, 'default', 'unseen', { status });
    const after = await waitForJob(cluster, 'unseen', (job) => isFinished(job) && job.status?.attempt === 3, 60_000);
    assert.equal(after.status?.phase, 'Succeeded', JSON.stringify(after.status));
    const { time: _, ...result } = after.status.progress ?? {};
    assert.deepEqual({ ...result, time: before?.progress?.time }, before?.progress);
    assert.deepEqual(after.status.checkpoint, before?.checkpoint);
    const [log = ''] = readdirSync(path.join(cluster.directory, 'logs')).filter((name) =>
      name.includes('unseen-w0-a3'),
    );
    assert.match(
      readFileSync(path.join(cluster.directory, 'logs', log), 'utf8'),
      /nothing to train: all 4 steps are already complete/,
    );
  });

  it('keeps the checkpoints of a deleted job, and warns of a setting that has no effect @slow', async () => {
    const passing = await train(
      'passing',
      {},
      { communication: { quantization: 'Int8', gradientPrecision: 'BFloat16' } },
    );
    const warning = (await jobOf(cluster, 'passing')).status?.conditions?.find(({ type }) => type === 'WorkerWarning');
    assert.equal(warning?.reason, 'SettingIgnored');
    assert.match(warning.message, /^engine wasm ignores .*\. communication\.quantization has no effect with one pod/);
    // A manifest written for Kubernetes. A local cluster persists checkpoints without the claim.
    const staying = await train('staying', { volumeClaimName: 'data' });
    const { conditions = [] } = (await jobOf(cluster, 'staying')).status ?? {};
    assert.ok(!conditions.some(({ type }) => type === 'CheckpointsPersistent'));
    await remove('passing');
    await remove('staying');
    await train('second', { resumeFrom: 'staying' });
    assert.deepEqual(new Set(kept([passing, staying])), new Set([passing, staying]));
  });
});
