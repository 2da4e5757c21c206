/** Faults that could stall a job although its nodes are up: broken nodes, shared outages, and jobs that compete. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { apply, kubectl } from '../kubernetes.ts';
import type { WatchedJob } from './job.ts';
import { assertExcused, assertSaid, sizesOf } from './scenarios.ts';
import { firstNodeAddress } from './site.ts';
import type { Scenario, Trial } from './trial.ts';

const pair = { replicas: 2, minReplicas: 1 };
const nodesOf = (job: WatchedJob) => [job.nodeOf(0), job.nodeOf(1)];

/** Lets a job start on two of three nodes, one of which `breakNode` has broken. The third becomes free after that. */
async function startOnBrokenNode(
  trial: Trial,
  disk: 'blank' | 'withImage',
  breakNode: (node: string) => Promise<unknown>,
) {
  const { pool } = trial;
  const [[node = ''], [, spare = '']] = await Promise.all([pool.add(1, disk), pool.add(2)]);
  await kubectl('cordon', spare);
  const startMs = performance.now();
  await breakNode(node);
  const job = await trial.submit(pair);
  await job.until('the binding', () => job.pods.some(({ spec }) => spec.nodeName === node), 60_000);
  await kubectl('uncordon', spare);
  trial.recovery = await job.recoverySince(startMs, 0);
  await trial.finish();
  assert.deepEqual(sizesOf(job), []);
  assertExcused(job, node);
  return job;
}

function assertBlamesNobody(job: WatchedJob): void {
  assert.deepEqual([job.status.avoidedNodes, job.said(/avoiding/)], [undefined, []]);
}

/** Breaks the node of worker 1 and kills that worker. The job has no other node to try, so it must shrink. */
async function shrinkAfter(
  trial: Trial,
  job: WatchedJob,
  reason: string,
  breakNode: (node: string) => Promise<unknown>,
) {
  const [healthy, node = ''] = nodesOf(job);
  await trial.recoverFrom(async () => {
    await breakNode(node);
    await trial.pool.signal(job.worker(1)!, 'SIGKILL');
  });
  const { avoidedNodes, restarts } = await trial.finish();
  assert.deepEqual([sizesOf(job), avoidedNodes?.names, restarts?.counted], [[1], [node], 1]);
  assertSaid(job, `^event .*node ${node}: ${reason}: .*the same works on node ${healthy}`);
}

/** Serves the file that each new worker reads. */
async function serveData() {
  const server = createServer((_, response) => response.end(Buffer.alloc(64))).listen(0, firstNodeAddress);
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  const parameters = { batchMs: 250, remoteUrl: `http://${firstNodeAddress}:${port}/tokens.bin` };
  return { port, parameters, [Symbol.dispose]: () => void server.close() };
}

export const stalls = {
  rivals: {
    title: 'two elastic jobs have shrunk, and one node returns',
    async run(trial) {
      const { pool } = trial;
      // The jobs must outlast the growth.
      const options = { ...pair, parameters: { batchMs: 3000 } };
      const jobs = [await trial.train(4, options), await trial.submitRival(options)];
      await jobs[1]!.untilCheckpoint();
      const kept = jobs.map((job) => job.nodeOf(0));
      const lost = jobs.map((job) => job.nodeOf(1));
      await Promise.all(lost.map(pool.powerOff));
      for (const job of jobs)
        await job.until('the shrink', () => sizesOf(job).length > 0 && job.status.phase === 'Running');
      assert.deepEqual(
        jobs.map((job) => job.nodeOf(0)),
        kept,
      );
      const attempts = jobs.map(({ status }) => status.attempt!);
      await pool.powerOn(lost[0]!);
      const hasGrown = ({ status }: WatchedJob) => status.phase === 'Running' && status.workers?.ready === 2;
      await jobs[0]!.until('a growth', () => jobs.some(hasGrown));
      const winner = jobs.findIndex(hasGrown);
      assert.deepEqual(nodesOf(jobs[winner]!), [kept[winner], lost[0]]);
      assert.deepEqual(
        jobs.map(({ status }, at) => status.attempt! - attempts[at]!),
        jobs.map((_, at) => (at === winner ? 1 : 0)),
      );
      await Promise.all(jobs.map((job) => trial.finish(job)));
    },
  },
  's3-outage': {
    title: 'S3 is down for 330 s; elastic',
    async run(trial) {
      const job = await trial.train(2, { ...pair, parameters: { batchMs: 3000 } });
      {
        await using _outage = await trial.pool.block(trial.ports.Storage);
        await sleep(330_000);
        assertSaid(job, 'checkpoint of step \\d+ has not been written');
      }
      const { attempt } = await trial.finish();
      assert.deepEqual([attempt, sizesOf(job)], [1, []]);
      assertBlamesNobody(job);
    },
  },
  's3-outage-kill': {
    title: 'S3 is down for 200 s, and rank 0 is killed; elastic',
    async run(trial) {
      await trial.pool.add(2);
      const job = await trial.submit({
        ...pair,
        spec: { checkpoint: { directory: 's3://models/jobs', everySteps: 1000 } },
      });
      await job.until('step 30', () => job.step >= 30 && job.status.phase === 'Running');
      await trial.recoverFrom(async () => {
        await using _outage = await trial.pool.block(trial.ports.Storage);
        await trial.pool.signal(job.worker(0)!, 'SIGKILL');
        await sleep(200_000);
        assert.equal(job.status.waiting?.for, 'Storage');
      });
      const { attempt, progress } = await trial.finish();
      assert.deepEqual([attempt, sizesOf(job)], [2, []]);
      assert.match(progress?.resumedFrom ?? '', /snapshot/);
      assertBlamesNobody(job);
    },
  },
  'dns-outage': {
    title: 'DNS is down while a job shrinks, with a snapshot but no checkpoint',
    async run(trial) {
      await trial.pool.add(3);
      const spec = { checkpoint: { directory: 's3://models/jobs', everySteps: 1000 } };
      const job = await trial.submit({ replicas: 3, minReplicas: 2, parameters: { batchMs: 500 }, spec });
      await job.until('step 30', () => job.step >= 30 && job.status.phase === 'Running');
      await trial.recoverFrom(async () => {
        await using _outage = await trial.pool.block(trial.ports.DNS);
        await trial.pool.powerOff(job.nodeOf(0));
        await job.until('the report', () => job.status.waiting?.for === 'DNS');
        await sleep(60_000);
        assertSaid(job, '^Waiting: .*DNS does not answer .*EAI_AGAIN');
      });
      const { attempt, progress } = await trial.finish();
      assert.deepEqual([attempt, sizesOf(job)], [3, [2]]);
      // No checkpoint was due, so this one is a survivor's snapshot.
      assert.match(progress?.resumedFrom ?? '', /^the checkpoint of step/);
      assertBlamesNobody(job);
    },
  },
  'registry-outage': {
    title: 'the registry is down for 150 s, and a worker is killed; elastic',
    async run(trial) {
      const job = await trial.train(2, { ...pair, imagePullPolicy: 'Always' });
      const survivor = job.worker(0)!.metadata.uid;
      await trial.recoverFrom(async () => {
        await using _outage = await trial.pool.block(trial.ports.Registry);
        await trial.pool.signal(job.worker(1)!, 'SIGKILL');
        await sleep(150_000);
      });
      await trial.finish();
      assert.deepEqual([job.worker(0)?.metadata.uid, sizesOf(job), job.waits.has('Registry')], [survivor, [], true]);
      assertBlamesNobody(job);
    },
  },
  'runtime-dead': {
    title: 'containerd dies as a pod arrives; a spare',
    goalSeconds: 90,
    async run(trial) {
      const job = await startOnBrokenNode(trial, 'withImage', trial.pool.crashRuntime);
      assertSaid(job, 'is not ready \\(.*runtime');
    },
  },
  'runtime-dead-training': {
    title: 'containerd dies under a worker that trains',
    async run(trial) {
      const job = await trial.train(2, { ...pair, parameters: { batchMs: 1200 } });
      await trial.pool.crashRuntime(job.nodeOf(1));
      assert.equal((await trial.finish()).attempt, 1);
      assertSaid(job, 'is not ready \\(.*runtime');
    },
  },
  'no-registry': {
    title: 'one node cannot pull the image; a spare',
    goalSeconds: 90,
    async run(trial) {
      await startOnBrokenNode(trial, 'blank', (node) => trial.pool.block(trial.ports.Registry, [node]));
    },
  },
  'no-registry-replacement': {
    title: 'the node of a replacement cannot pull the image; elastic',
    async run(trial) {
      const job = await trial.train(2, { ...pair, imagePullPolicy: 'Always' });
      await shrinkAfter(trial, job, '\\w*ImagePull\\w*', (node) => trial.pool.block(trial.ports.Registry, [node]));
    },
  },
  'no-sandbox': {
    title: "a Ready node's network plugin fails; a spare",
    goalSeconds: 90,
    async run(trial) {
      assertSaid(await startOnBrokenNode(trial, 'withImage', trial.pool.breakNetworkPlugin), 'NoSandbox');
    },
  },
  'late-volume': {
    title: 'no node can mount a volume for 150 s; a spare',
    async run(trial) {
      const { name } = trial.pool;
      await trial.pool.add(3);
      const job = await trial.submit({ replicas: 2, mountedConfigMap: name });
      await sleep(150_000);
      assertSaid(job, 'PodReadyToStartContainers is False');
      await apply({ apiVersion: 'v1', kind: 'ConfigMap', metadata: { name } });
      assert.equal((await trial.finish()).attempt, 1);
      assertBlamesNobody(job);
    },
  },
  'no-data-source': {
    title: 'the node of a replacement cannot reach a data source; elastic',
    async run(trial) {
      using data = await serveData();
      const job = await trial.train(2, { ...pair, parameters: data.parameters });
      await shrinkAfter(trial, job, 'DataSourceUnreachable', (node) => trial.pool.block(data.port, [node]));
    },
  },
  'data-source-outage': {
    title: 'a data source is down for 300 s, and a worker is killed; elastic',
    async run(trial) {
      using data = await serveData();
      const job = await trial.train(2, { ...pair, parameters: data.parameters });
      await trial.recoverFrom(async () => {
        await using _outage = await trial.pool.block(data.port);
        await trial.pool.signal(job.worker(1)!, 'SIGKILL');
        await sleep(300_000);
      });
      const { restarts } = await trial.finish();
      assert.deepEqual([sizesOf(job), restarts?.counted, job.waits.has('DataSource')], [[], 1, true]);
      assertBlamesNobody(job);
    },
  },
  'all-pods-cut': {
    title: 'both nodes of a job lose the pod network; two spares',
    async run(trial) {
      const job = await trial.train(4, { replicas: 2 });
      const broken = nodesOf(job);
      await trial.recoverFrom(() => Promise.all(broken.map((node) => trial.pool.cut(node, 'pods'))));
      await trial.finish();
      assertSaid(job, 'no worker answers the operator');
      assert.ok(nodesOf(job).every((node) => !broken.includes(node)));
    },
  },
  'no-dns': {
    title: 'both nodes of a new group have no DNS; two spares',
    async run(trial) {
      const spec = { failurePolicy: { restartStrategy: 'Recreate' } };
      const job = await trial.train(2, { replicas: 2, spec });
      await trial.recoverFrom(async () => {
        await trial.pool.block(trial.ports.DNS, nodesOf(job));
        await trial.pool.signal(job.worker(1)!, 'SIGKILL');
        await job.until('the new group', () => job.status.attempt === 2 && job.status.waiting?.for === 'Workers');
        await trial.pool.add(2);
      });
      await trial.finish();
      assertSaid(job, 'DNSUnreachable');
    },
  },
  'no-storage-sharded': {
    title: "only rank 1's node cannot write its shards to S3; a spare",
    async run(trial) {
      const spec = { memory: { sharding: 'Optimizer' } };
      const job = await trial.train(3, { replicas: 2, parameters: { batchMs: 1500 }, spec });
      const node = job.nodeOf(1);
      await trial.recoverFrom(() => trial.pool.block(trial.ports.Storage, [node]));
      assert.deepEqual((await job.untilSucceeded()).avoidedNodes?.names, [node]);
      assertExcused(job, node);
    },
  },
  'no-storage': {
    title: "only rank 0's node cannot reach S3; a spare",
    async run(trial) {
      const job = await trial.train(3, { replicas: 2, parameters: { batchMs: 1500 } });
      const node = job.nodeOf(0);
      await trial.recoverFrom(() => trial.pool.block(trial.ports.Storage, [node]));
      const { avoidedNodes, progress } = await trial.finish();
      assert.deepEqual(avoidedNodes?.names, [node]);
      assert.match(progress?.resumedFrom ?? '', /snapshot/);
      assertExcused(job, node);
    },
  },
  'applied-again': {
    title: 'a job is deleted and applied again while a node is off; a spare',
    goalSeconds: 30,
    async run(trial) {
      const first = await trial.train(3, { replicas: 2 });
      const node = first.nodeOf(1);
      await trial.pool.powerOff(node);
      // Kubernetes has not noticed yet, and the old pod still holds the node's device.
      await sleep(15_000);
      await first[Symbol.asyncDispose]();
      await kubectl('wait', '--for=delete', `trainingjob/${first.name}`);
      const startMs = performance.now();
      const job = await trial.submit({ replicas: 2 });
      trial.recovery = await job.recoverySince(startMs, 0);
      await trial.finish();
      assert.deepEqual(job.status.failures, undefined);
    },
  },
  'growth-with-pending-pod': {
    title: "a job grows while another workload's pod is pending",
    async run(trial) {
      const { pool } = trial;
      await pool.add(1);
      const job = await trial.submit({
        ...pair,
        parameters: { batchMs: 1500 },
        spec: { limits: { startupSeconds: 120 } },
      });
      await job.untilCheckpoint();
      await pool.add(1);
      await kubectl('wait', `pod/${job.name}-s1-a2`, '--for=condition=PodScheduled', '--timeout=2m');
      const resources = { limits: { 'example.com/device': 1 } };
      const container = {
        name: 'other',
        image: process.env['HAYATE_TEST_WORKER_IMAGE'],
        command: ['sleep', '1d'],
        resources,
      };
      const metadata = { name: `other-${pool.name}` };
      await apply({
        apiVersion: 'v1',
        kind: 'Pod',
        metadata,
        spec: { nodeSelector: { pool: pool.name }, containers: [container] },
      });
      await job.until('the growth', () => job.status.phase === 'Running' && job.status.workers?.ready === 2);
      assert.equal(await kubectl('get', 'pod', metadata.name, '--output=jsonpath={.spec.nodeName}'), '');
      await kubectl('delete', 'pod', metadata.name);
      assert.deepEqual([(await trial.finish()).attempt, sizesOf(job)], [3, [1, 2]]);
    },
  },
} satisfies Record<string, Scenario>;
