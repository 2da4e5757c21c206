import assert from 'node:assert/strict';
import { readdirSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Cluster } from '@hayate/local/cluster.ts';
import { generator } from '../../worker/engine/random.ts';
import { installSeaweedFs, startS3Server } from '../../worker/io/storage/testing/s3-server.ts';
import { createJob, digests, freshCluster, isFinished, jobs, waitForJob, workerPids } from '../e2e/local-cluster.ts';
import { inject, planFaults, type Target } from './chaos-faults.ts';
import { faultyJob, waitForReport } from './jobs.ts';
import { configure, inNamespaces } from './namespaces.ts';

/** See docs/development/tests.md. */
const seed = Number(process.env['SEED'] ?? 1);

/** `batchMs` limits the steps that the undisturbed run must repeat. Short timeouts make long faults affordable. */
const small = { width: 16, batchMs: 30, everySteps: 5, timeoutSeconds: 2, volumeMiB: 8 };
/** 33.7 million parameters and their two Adam slots are 404 MB. */
const large = { width: 4100, batchMs: 1500, everySteps: 2, timeoutSeconds: 6, volumeMiB: 2048 };

async function finalDigests(cluster: Cluster, name: string): Promise<string[]> {
  const { status } = await waitForJob(cluster, name, isFinished, 600_000);
  assert.equal(status?.phase, 'Succeeded', JSON.stringify(status?.failures));
  return digests(cluster, name);
}

/** Injects the faults into an endless job. Returns the step of a checkpoint after the last of them. */
async function disturb(target: Target, faults: ReturnType<typeof planFaults>): Promise<number> {
  let savedStep = 0;
  // A job that silently restarted from step 0 would reach the right weights too.
  const nextCheckpoint = async () => {
    const report = await waitForReport(target.cluster, target.name, ({ step, checkpoint }) => {
      assert.ok(step >= savedStep, `the job is at step ${step}, but had saved step ${savedStep}`);
      return (checkpoint?.step ?? 0) > savedStep;
    });
    savedStep = report.checkpoint!.step;
  };
  for (const fault of faults) {
    if (fault.waitsForCheckpoint) await nextCheckpoint();
    await sleep(fault.delayMs);
    console.log(`${new Date().toISOString()} after step ${savedStep}: ${JSON.stringify(fault)}`);
    await inject(fault, target);
  }
  // The first may predate the last fault.
  await nextCheckpoint();
  await nextCheckpoint();
  return savedStep;
}

async function chaos(storage: 'a volume' | 'S3', count: number, size: typeof small, sharded = false): Promise<void> {
  const { width, batchMs, everySteps, timeoutSeconds, volumeMiB } = size;
  const s3 = storage === 'S3' ? await startS3Server() : undefined;
  if (s3 === undefined) configure(`mount -t tmpfs -o size=${volumeMiB}m volume /run`);
  Object.assign(process.env, s3?.env, sharded && { HAYATE_ENGINE: 'xla' });
  const cluster = await freshCluster();
  console.log(`seed ${seed}; a failed run leaves its logs in ${cluster.directory}`);
  const [name, directory] = ['disturbed', s3?.url ?? '/run'];
  // The digest of sharded weights is comparable only with that of the same sharding.
  const common = { memory: { sharding: sharded ? 'Full' : 'None' } };
  const spec = {
    ...common,
    communication: { heartbeatTimeoutSeconds: timeoutSeconds },
    // A busy machine needs the default timeout to upload a part of a large checkpoint.
    checkpoint: { directory, everySteps, ...(size === small && { timeoutSeconds }) },
    failurePolicy: { maxRestarts: 1000, backoff: { initialSeconds: 0, factor: 1, maxSeconds: 0 } },
  };
  await createJob(cluster, faultyJob(name, { parameters: { width, batchMs } }, spec));
  const kinds = ['kill', s3 ? 's3Outage' : 'fullDisk', 'pause', 'networkOutage'] as const;
  const faults = planFaults(kinds, count, 1000 * timeoutSeconds, generator(seed, width + Number(storage === 'S3')));
  const savedStep = await disturb({ cluster, name, directory, proxy: s3?.proxy }, faults);

  // The number of steps is chosen only now, so that the job cannot finish before the last fault.
  const edit = (change: object) => cluster.client.mergePatch(jobs, 'default', name, { spec: change });
  await edit({ suspend: true });
  while (workerPids(cluster.directory).length > 0) await sleep(50);
  const files = s3 ? (await s3.contents()).objects : readdirSync(directory, { recursive: true, encoding: 'utf8' });
  const steps = 2 + Math.max(savedStep, ...files.map((file) => Number(/step-(\d+)/.exec(file)?.[1] ?? 0)));
  await edit({ suspend: false, training: { steps } });
  const actual = await finalDigests(cluster, name);
  assert.equal(actual.length, 2);
  if (sharded) {
    const stored = (await s3!.contents()).objects.flatMap((file) => /\d+\/step-.*/.exec(file) ?? []);
    const indexes = stored.filter((file) => !file.includes('.shard-'));
    assert.equal(stored.length, 3 * indexes.length, `each checkpoint has two shards: ${stored.join(', ')}`);
  }

  await createJob(
    cluster,
    faultyJob('undisturbed', { steps, parameters: { width } }, { ...common, checkpoint: { everySteps: steps } }),
  );
  assert.deepEqual(actual, await finalDigests(cluster, 'undisturbed'));
  assert.deepEqual(workerPids(cluster.directory), [], 'worker processes leaked');
  await cluster.remove();
  await s3?.close();
}

describe('a job under random faults ends with the weights of an undisturbed run', function () {
  this.timeout(1_200_000);

  it(
    'after 4 faults on a volume @e2e',
    inNamespaces(() => chaos('a volume', 4, small)),
  );

  describe('at full size @long', () => {
    // The namespaces cannot reach the package repository.
    before(installSeaweedFs);

    it(
      'after 25 faults with fully sharded weights on S3',
      inNamespaces(() => chaos('S3', 25, small, true)),
    );

    for (const storage of ['a volume', 'S3'] as const) {
      it(
        `after 45 faults on ${storage}`,
        inNamespaces(() => chaos(storage, 45, small)),
      );
      it(
        `after 5 faults with 400 MB of state on ${storage}`,
        inNamespaces(() => chaos(storage, 5, large)),
      );
    }
  });
});
