import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  createJob,
  digests,
  freshCluster,
  isFinished,
  jobOf,
  jobs,
  mnistJob,
  rankOf,
  waitForJob,
  workerPids,
} from '../e2e/local-cluster.ts';
import { program } from './jobs.ts';

/** Overrides of the spec of the MNIST job. */
type Spec = Record<string, unknown>;

interface Trial {
  kills: number;
  ranks: number;
  spec: Spec;
  /** The spec of the reference run. */
  undisturbed: Spec;
}

/** `batchMs` makes the job last until it is killed, and does not affect its weights. */
const small = (batchMs: number): Spec => ({
  workers: { replicas: 3 },
  training: { program, parameters: { batchMs }, globalBatchSize: 12, steps: 120 },
});

describe('a worker killed at a random moment @e2e', function () {
  this.timeout(900_000);
  let cluster: Awaited<ReturnType<typeof freshCluster>>;
  beforeEach(async () => {
    cluster = await freshCluster();
  });
  afterEach(() => cluster.remove());

  it('does not change the final weights, over 4 kills', () =>
    survives({ kills: 4, ranks: 3, spec: small(100), undisturbed: small(0) }));
  it('does not change the final weights, over 20 kills @long', () =>
    survives({ kills: 20, ranks: 4, spec: {}, undisturbed: {} }));

  async function survives({ kills, ranks, spec, undisturbed }: Trial): Promise<void> {
    await createJob(cluster, mnistJob('undisturbed', undisturbed));
    await waitForJob(cluster, 'undisturbed', isFinished, 120_000);
    const expected = digests(cluster, 'undisturbed');
    assert.equal(new Set(expected).size, 1);
    assert.equal(expected.length, ranks);

    await createJob(cluster, mnistJob('disturbed', spec));
    const moments: string[] = [];
    for (let done = 0; done < kills; ) {
      // Spreads kills uniformly over startup and training, with enough time for attempts to make progress.
      await sleep(Math.random() * 8000);
      const job = await jobOf(cluster, 'disturbed');
      assert.notEqual(job.status?.phase, 'Failed', JSON.stringify(job.status?.failures));
      if (job.status?.phase === 'Succeeded') {
        // The job finished between two kills, so start it over.
        assert.deepEqual(digests(cluster, 'disturbed'), expected, moments.join('\n'));
        await restartJob(cluster, spec);
        continue;
      }
      const pids = workerPids(cluster.directory);
      const pid = pids[Math.floor(Math.random() * pids.length)];
      if (pid === undefined) continue;
      moments.push(
        `kill ${done + 1}: rank ${rankOf(pid)} of attempt ${job.status?.attempt}, step ${job.status?.progress?.step}`,
      );
      try {
        process.kill(pid, 'SIGKILL');
        done += 1;
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
      }
    }
    const ended = await waitForJob(cluster, 'disturbed', isFinished, 120_000);
    assert.equal(ended.status?.phase, 'Succeeded', `${JSON.stringify(ended.status?.failures)}\n${moments.join('\n')}`);
    assert.deepEqual(digests(cluster, 'disturbed'), expected, moments.join('\n'));
    assert.deepEqual(workerPids(cluster.directory), [], 'worker processes leaked');
  }
});

async function restartJob(cluster: Awaited<ReturnType<typeof freshCluster>>, spec: Spec): Promise<void> {
  const job = await jobOf(cluster, 'disturbed');
  await cluster.client.delete(jobs, 'default', 'disturbed', { uid: job.metadata.uid });
  await createJob(cluster, mnistJob('disturbed', spec));
}
