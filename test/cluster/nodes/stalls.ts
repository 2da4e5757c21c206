/** Faults that could stall a job although its nodes are up: broken nodes, shared outages, and jobs that compete. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { apply, kubectl } from '../kubernetes.ts';
import type { JobOptions, WatchedJob } from './job.ts';
import { assertExcused, assertSaid, sizesOf } from './scenarios.ts';
import { firstNodeAddress } from './site.ts';
import type { Scenario, Trial } from './trial.ts';

const pair = { replicas: 2, minReplicas: 1 };
const alwaysPulls = { container: { imagePullPolicy: 'Always' } };
/** The most that a node which is Ready but broken may cost, if there is a spare. */
export const brokenNodeSeconds = 240;
const nodesOf = (job: WatchedJob) => [job.nodeOf(0), job.nodeOf(1)];

/** Lets a job start on two of three nodes, one of which `breakNode` has broken. The third becomes free after that. */
export async function startOnBrokenNode(
  trial: Trial,
  disk: 'blank' | 'withImage',
  breakNode: (node: string) => Promise<unknown>,
  options: Partial<JobOptions> = {},
) {
  const { pool } = trial;
  const [[node = ''], [, spare = '']] = await Promise.all([pool.add(1, disk), pool.add(2)]);
  await kubectl('cordon', spare);
  const startMs = performance.now();
  await breakNode(node);
  const job = await trial.submit({ ...pair, ...options });
  await job.until('the binding', () => job.pods.some(({ spec }) => spec.nodeName === node), 60_000);
  await kubectl('uncordon', spare);
  trial.recovery = await job.recoverySince(startMs, 0);
  await trial.finish();
  assert.deepEqual(sizesOf(job), []);
  return job;
}

export function assertBlamesNobody(job: WatchedJob): void {
  assert.deepEqual([job.status.avoidedNodes, job.said(/avoiding/)], [undefined, []]);
}

/**
 * Breaks the node of worker 1 and kills that worker. Its replacement returns to that node, and has no peer to compare
 * with. It must move to the pool's spare node. If there is none, the job must shrink.
 */
async function leaveWithoutBlame(trial: Trial, job: WatchedJob, breakNode: (node: string) => Promise<unknown>) {
  const { pool } = trial;
  const node = job.nodeOf(1);
  const spare = pool.nodes.find((name) => !nodesOf(job).includes(name));
  const killed = job.worker(1)!;
  const survivor = job.worker(0)!.metadata.uid;
  if (spare) await kubectl('cordon', spare);
  await trial.recoverFrom(async () => {
    await breakNode(node);
    await pool.signal(killed, 'SIGKILL');
    const isBack = () => job.worker(1)?.metadata.uid !== killed.metadata.uid && job.worker(1)?.spec.nodeName === node;
    await job.until('the return', isBack);
    if (spare) await kubectl('uncordon', spare);
  });
  assert.equal(job.worker(0)?.metadata.uid === survivor, spare !== undefined);
  const { restarts } = await trial.finish();
  assert.deepEqual([sizesOf(job), restarts?.counted], [spare ? [] : [1], 1]);
  assertSaid(job, `^event .*node ${node}\\b.*(ImagePull|ServiceUnavailable)`);
  assertBlamesNobody(job);
}

const replacementCannotPull = (nodes: number, spec: object) => async (trial: Trial) => {
  // The fault takes several commands to inject, so the job must last for a minute after its first checkpoint.
  const job = await trial.train(nodes, { ...pair, ...alwaysPulls, parameters: { batchMs: 750 }, spec });
  await leaveWithoutBlame(trial, job, (node) => trial.pool.block(trial.ports.Registry, [node]));
};

const replacementLacksData = (nodes: number, spec: object) => async (trial: Trial) => {
  using data = await serveData();
  const job = await trial.train(nodes, { ...pair, parameters: data.parameters, spec });
  await leaveWithoutBlame(trial, job, (node) => trial.pool.block(data.port, [node]));
};

/** Serves the file that each new worker reads. */
export async function serveData() {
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
      const healthy = jobs.map((job) => job.nodeOf(0));
      const lost = jobs.map((job) => job.nodeOf(1));
      await Promise.all(lost.map(pool.powerOff));
      for (const job of jobs)
        await job.until('the shrink', () => sizesOf(job).length > 0 && job.status.phase === 'Running');
      // Jobs that shrink at the same time may swap their nodes.
      const kept = jobs.map((job) => job.nodeOf(0));
      assert.deepEqual(kept.toSorted(), healthy.toSorted());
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
      const job = await trial.train(2, { ...pair, ...alwaysPulls });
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
      assertExcused(job, trial.pool.nodes[0]!);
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
      const job = await startOnBrokenNode(trial, 'blank', (node) => trial.pool.block(trial.ports.Registry, [node]));
      assertExcused(job, trial.pool.nodes[0]!);
    },
  },
  'no-registry-replacement': {
    title: 'the node of a replacement cannot pull the image; elastic, with a startup timeout of 120 s',
    run: replacementCannotPull(2, { limits: { startupSeconds: 120 } }),
  },
  'no-registry-replacement-spare': {
    title: 'the node of a replacement cannot pull the image; a spare',
    goalSeconds: brokenNodeSeconds,
    run: replacementCannotPull(3, {}),
  },
  'no-sandbox': {
    title: "a Ready node's network plugin fails, with a startup timeout of 120 s; a spare",
    async run(trial) {
      const spec = { limits: { startupSeconds: 120 } };
      const job = await startOnBrokenNode(trial, 'withImage', trial.pool.breakNetworkPlugin, { spec });
      assertSaid(job, '^NodeUnfit: .*PodReadyToStartContainers is False');
      assertExcused(job, trial.pool.nodes[0]!);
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
    title: 'the node of a replacement cannot reach a data source; elastic, with a startup timeout of 200 s',
    run: replacementLacksData(2, { limits: { startupSeconds: 200 } }),
  },
  'no-data-source-spare': {
    title: 'the node of a replacement cannot reach a data source; a spare',
    goalSeconds: brokenNodeSeconds,
    run: replacementLacksData(3, {}),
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
    title: "a job grows while another workload's pod is pending, which takes a node",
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
      await kubectl('wait', `pod/${metadata.name}`, '--for=condition=PodScheduled', '--timeout=4m');
      const { attempt, restarts, elastic } = await trial.finish();
      // The growth is recorded as one from 1 to 1, which delays the next.
      assert.deepEqual([attempt, restarts?.counted, elastic?.resizes[0]?.from, sizesOf(job)], [4, 0, 1, [1, 1]]);
      await kubectl('delete', 'pod', metadata.name, '--wait=false');
    },
  },
} satisfies Record<string, Scenario>;
