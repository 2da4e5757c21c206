import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { TrainingJob } from '@hayate/crds/trainingjob.ts';
import { createJob, freshCluster, isFinished, waitForJob, workerPids } from '../e2e/local-cluster.ts';
import { faultyJob, waitForReport } from './jobs.ts';
import { dropPackets, inNamespaces } from './namespaces.ts';

describe('a silent rank @e2e', function () {
  this.timeout(180_000);

  it(
    'causes no restart after a network outage or a pause of a few seconds',
    inNamespaces(async () => {
      const cluster = await freshCluster();
      await createJob(cluster, faultyJob('job', { parameters: { batchMs: 10 } }));
      await waitForJob(cluster, 'job', ({ status }) => status?.phase === 'Running', 120_000);
      const [pid] = workerPids(cluster.directory);
      await dropPackets(3000);
      process.kill(pid!, 'SIGSTOP');
      await sleep(4000);
      process.kill(pid!, 'SIGCONT');
      const { step } = await waitForReport(cluster, 'job');
      const { job } = await waitForReport(cluster, 'job', (report) => report.step > step + 100);
      await cluster.remove();
      assert.equal(job.attempt, 1);
    }),
  );
});

describe('an unreliable data source @e2e', function () {
  this.timeout(180_000);
  let cluster: Awaited<ReturnType<typeof freshCluster>>;
  beforeEach(async () => {
    cluster = await freshCluster();
  });
  afterEach(() => cluster.remove());

  it('restarts the job after a connection reset, and fails it if the server stays away @slow', async () => {
    let requests = 0;
    const server = createServer((_, response) => (requests++ === 0 ? response.destroy() : response.end()));
    await once(server.listen(0, '127.0.0.1').unref(), 'listening');
    const parameters = { at: 12, url: `http://127.0.0.1:${(server.address() as AddressInfo).port}/shard` };
    const outcomeOf = async (name: string) => {
      await createJob(cluster, faultyJob(name, { steps: 20, parameters }, { workers: { replicas: 1 } }));
      const { status } = await waitForJob(cluster, name, isFinished, 120_000);
      return [status?.phase, ...(status?.failures ?? []).map((failure) => `${failure.class} after ${failure.step}`)];
    };
    assert.deepEqual(await outcomeOf('reset'), ['Succeeded', 'dataFailed after 12']);
    server.close().closeAllConnections();
    assert.deepEqual(await outcomeOf('away'), ['Failed', 'dataFailed after 12', 'dataFailed after 12']);
  });

  it('is named in the status if it makes one rank a straggler late in the run @slow', async () => {
    await createJob(cluster, faultyJob('job', { parameters: { fault: 'slow', at: 50, batchMs: 10 } }));
    const conditionOf = ({ status }: TrainingJob) => status?.conditions?.find(({ reason }) => reason === 'SlowData');
    const condition = conditionOf(await waitForJob(cluster, 'job', (job) => conditionOf(job) !== undefined, 120_000));
    assert.deepEqual([condition?.type, condition?.status], ['Straggler', 'True']);
    assert.match(condition?.message ?? '', /^rank 1 is a straggler: it waits for data/);
  });
});
