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

const kills = 20;

describe('a worker killed at a random moment @long', function () {
  this.timeout(900_000);
  let cluster: Awaited<ReturnType<typeof freshCluster>>;
  beforeEach(async () => {
    cluster = await freshCluster();
  });
  afterEach(() => cluster.remove());

  it(`does not change the final weights, over ${kills} kills`, async () => {
    await createJob(cluster, mnistJob('undisturbed'));
    await waitForJob(cluster, 'undisturbed', isFinished, 120_000);
    const expected = digests(cluster, 'undisturbed');
    assert.equal(new Set(expected).size, 1);
    assert.equal(expected.length, 4);

    await createJob(cluster, mnistJob('disturbed'));
    const moments: string[] = [];
    for (let done = 0; done < kills; ) {
      // Spreads kills uniformly over startup and training, with enough time for attempts to make progress.
      await sleep(Math.random() * 8000);
      const job = await jobOf(cluster, 'disturbed');
      assert.notEqual(job.status?.phase, 'Failed', JSON.stringify(job.status?.failures));
      if (job.status?.phase === 'Succeeded') {
        // The job finished between two kills, so start it over.
        assert.deepEqual(digests(cluster, 'disturbed'), expected, moments.join('\n'));
        await restartJob(cluster);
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
  });
});

async function restartJob(cluster: Awaited<ReturnType<typeof freshCluster>>): Promise<void> {
  const job = await jobOf(cluster, 'disturbed');
  await cluster.client.delete(jobs, 'default', 'disturbed', { uid: job.metadata.uid });
  await createJob(cluster, mnistJob('disturbed'));
}
