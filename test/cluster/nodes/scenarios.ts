/** Faults of real nodes under real workers, with the default timeouts of Kubernetes and Hayate. */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { hostnameLabel } from '@hayate/operator/kube/core.ts';
import { apply, kubectl } from '../kubernetes.ts';
import { stop } from '../scheduling/control-plane.ts';
import { createQueue, installKueue, removeKueue, spawnKueue } from '../scheduling/kueue.ts';
import type { WatchedJob } from './job.ts';
import type { Scenario, Trial } from './trial.ts';

const withSpareSeconds = 60;
const elasticSeconds = 75;

export const sizesOf = ({ status }: WatchedJob) => (status.elastic?.resizes ?? []).map(({ to }) => to).reverse();

export function assertSaid(job: WatchedJob, pattern: string): void {
  assert.notDeepEqual(job.said(new RegExp(pattern)), [], `nothing matches ${pattern}`);
}

/** A lost node is named in an event, and is no failure of the job. */
export function assertExcused(job: WatchedJob, ...nodes: string[]): void {
  for (const node of nodes) assertSaid(job, `^event .*node ${node}\\b`);
  assert.equal(job.status.restarts?.counted ?? 0, 0);
}

function assertBlamesOnly({ status }: WatchedJob, node: string): void {
  const blamed = [...(status.failures ?? []).map((failure) => failure.node), ...(status.avoidedNodes?.names ?? [])];
  assert.deepEqual(
    blamed.filter((name) => name !== undefined && name !== node),
    [],
  );
}

const losesRank0 = (lose: (trial: Trial, node: string) => Promise<void>) => async (trial: Trial) => {
  const job = await trial.train(3, { replicas: 2 });
  const node = job.nodeOf(0);
  const survivor = job.worker(1)!.metadata.uid;
  await trial.recoverFrom(() => lose(trial, node));
  assert.equal(job.worker(1)?.metadata.uid, survivor);
  await trial.finish();
  assertExcused(job, node);
};

const diesWhilePulling = (options: { minReplicas?: number; hasSpare: boolean }) => async (trial: Trial) => {
  const { pool } = trial;
  const { hasSpare, ...sizes } = options;
  const [[node = ''], [, spare]] = await Promise.all([pool.add(1, 'blank'), pool.add(hasSpare ? 2 : 1)]);
  if (spare) await kubectl('cordon', spare);
  const job = await trial.submit({ replicas: 2, ...sizes });
  await job.until('the pull', () => job.isPulling);
  await trial.recoverFrom(async () => {
    await pool.powerOff(node);
    if (spare) await kubectl('uncordon', spare);
  });
  await trial.finish();
  assert.deepEqual(sizesOf(job), hasSpare ? [] : [1]);
  assertExcused(job, node);
};

const losesApiServer = (tolerationSeconds: number) => async (trial: Trial) => {
  const toleration = { key: 'node.kubernetes.io/unreachable', operator: 'Exists', effect: 'NoExecute' };
  const podSpec = { tolerations: [{ ...toleration, tolerationSeconds }] };
  // The job trains for longer than Kubernetes takes to notice the node and to evict its pod.
  const job = await trial.train(3, { replicas: 3, podSpec, parameters: { batchMs: 1200 } });
  const node = job.nodeOf(1);
  await trial.pool.cut(node, 'api');
  const status = await trial.finish();
  assert.deepEqual([status.attempt, status.progress?.step], [1, status.progress?.totalSteps]);
  assertSaid(job, `node ${node}\\b`);
  if (tolerationSeconds < 60) assert.ok(job.worker(1)?.metadata.deletionTimestamp, 'the pod was not evicted');
  await trial.pool.heal(node);
  await job.until('the end of all pods', () => job.pods.every((pod) => pod.status?.phase !== 'Running'));
  assert.deepEqual([job.status.phase, job.status.attempt], ['Succeeded', 1]);
};

const losesPodNetwork = (rank: number, nodes: number, sizes: { replicas: number; minReplicas?: number }) =>
  async function (trial: Trial) {
    const job = await trial.train(nodes, { ...sizes, spec: { failurePolicy: { maxRestarts: 4 } } });
    const node = job.nodeOf(rank);
    const spare = trial.pool.nodes.find((name) => job.pods.every(({ spec }) => spec.nodeName !== name));
    const first = job.worker(rank)!.metadata.name;
    // The first replacement must return to the broken node, and not get the spare by chance.
    if (spare) await kubectl('cordon', spare);
    await trial.recoverFrom(async () => {
      await trial.pool.cut(node, 'pods');
      await job.until('the return', () =>
        job.pods.some((pod) => pod.spec.nodeName === node && pod.metadata.name !== first),
      );
      if (spare) await kubectl('uncordon', spare);
    });
    assert.deepEqual(job.status.avoidedNodes?.names, [node]);
    await trial.finish();
    assert.deepEqual(sizesOf(job), spare ? [] : [sizes.replicas - 1]);
    assertBlamesOnly(job, node);
    assertSaid(job, `^event .*${node}\\b`);
  };

async function createLocalClaim({ pool }: Trial, node: string): Promise<void> {
  await pool.exec(node, 'mkdir', '--mode=777', '/var/volume');
  const metadata = { name: pool.name };
  const access = { accessModes: ['ReadWriteOnce'], storageClassName: '' };
  const storage = { storage: '1Gi' };
  const onNode = {
    nodeSelectorTerms: [{ matchExpressions: [{ key: hostnameLabel, operator: 'In', values: [node] }] }],
  };
  const volume = { ...access, capacity: storage, local: { path: '/var/volume' }, nodeAffinity: { required: onNode } };
  const claim = { ...access, volumeName: pool.name, resources: { requests: storage } };
  await apply(
    { apiVersion: 'v1', kind: 'PersistentVolume', metadata, spec: volume },
    { apiVersion: 'v1', kind: 'PersistentVolumeClaim', metadata, spec: claim },
  );
  await kubectl('wait', `persistentvolumeclaim/${pool.name}`, '--for=jsonpath={.status.phase}=Bound', '--timeout=2m');
}

/** By the name of their job and pool. The slowest come first, so that they overlap with the others. */
export const scenarios = {
  'pods-cut': {
    title: "the pod network of rank 0's node breaks; a spare",
    run: losesPodNetwork(0, 4, { replicas: 3 }),
  },
  'pods-cut-elastic': {
    title: "the pod network of rank 0's node breaks; elastic",
    run: losesPodNetwork(0, 3, { replicas: 3, minReplicas: 2 }),
  },
  'pods-cut-rank-1': {
    title: "the pod network of rank 1's node breaks; elastic",
    run: losesPodNetwork(1, 2, { replicas: 2, minReplicas: 1 }),
  },
  'off-elastic': {
    title: 'a node is powered off; elastic',
    goalSeconds: elasticSeconds,
    async run(trial) {
      // The job must outlast the return of the node, and the wait before it grows.
      const job = await trial.train(3, { replicas: 3, minReplicas: 2, parameters: { batchMs: 1500 } });
      const node = job.nodeOf(0);
      await trial.recoverFrom(() => trial.pool.powerOff(node));
      await trial.pool.powerOn(node);
      await trial.finish();
      assert.deepEqual(sizesOf(job), [2, 3]);
      assertSaid(job, `^event Resized: .*${node}\\b`);
      assertExcused(job, node);
    },
  },
  'off-kueue': {
    title: 'a node is powered off; elastic, in Kueue',
    goalSeconds: elasticSeconds,
    async run(trial) {
      const { name } = trial.pool;
      await using stack = new AsyncDisposableStack();
      await installKueue();
      stack.adopt(await spawnKueue(), stop);
      stack.defer(removeKueue);
      await createQueue(name, 3, { nodeLabels: { pool: name } }, 'example.com/device');
      const spec = { scheduling: { queueName: name } };
      const job = await trial.train(3, { replicas: 3, minReplicas: 2, parameters: { batchMs: 1500 }, spec });
      const node = job.nodeOf(1);
      await trial.recoverFrom(() => trial.pool.powerOff(node));
      const usage = '--output=jsonpath={.status.flavorsUsage[0].resources[0].total}';
      assert.equal(await kubectl('get', 'clusterqueue', name, usage), '2');
      await trial.pool.powerOn(node);
      await trial.finish();
      assert.deepEqual(sizesOf(job), [2, 3]);
      assertExcused(job, node);
    },
  },
  'off-twice': {
    title: 'two nodes are powered off 45 s apart; elastic',
    goalSeconds: 150,
    async run(trial) {
      const job = await trial.train(3, { replicas: 3, minReplicas: 1 });
      const nodes = [job.nodeOf(1), job.nodeOf(2)] as const;
      await trial.recoverFrom(async () => {
        await trial.pool.powerOff(nodes[0]);
        await sleep(45_000);
        await trial.pool.powerOff(nodes[1]);
      });
      await trial.finish();
      assert.equal(sizesOf(job).at(-1), 1);
      assertExcused(job, ...nodes);
    },
  },
  'off-with-volume': {
    title: 'the node of a local volume is off for 120 s; elastic',
    async run(trial) {
      const { pool } = trial;
      const [node = ''] = await pool.add(1);
      await createLocalClaim(trial, node);
      const spec = { checkpoint: { volumeClaimName: pool.name, everySteps: 10 } };
      // Rank 0 gets the volume's node only if no other worker is placed there first.
      await kubectl('taint', 'node', node, 'example.com/volume:PreferNoSchedule');
      const job = await trial.train(2, { replicas: 3, minReplicas: 2, spec });
      await trial.recoverFrom(async () => {
        await pool.powerOff(node);
        await sleep(120_000);
        assertSaid(job, `PersistentVolumeClaim ${pool.name}`);
        await pool.powerOn(node);
      });
      await trial.finish();
      assert.deepEqual(sizesOf(job), []);
      assertExcused(job, node);
      await kubectl('delete', `persistentvolumeclaim/${pool.name}`, `persistentvolume/${pool.name}`, '--wait=false');
    },
  },
  'api-cut': { title: 'a node loses only the API server', run: losesApiServer(300) },
  'api-cut-evicted': { title: 'a node loses only the API server, and its pod is evicted', run: losesApiServer(15) },
  shutdown: {
    title: 'a worker gets SIGTERM, and its node is off 30 s later; elastic',
    async run(trial) {
      const job = await trial.train(3, { replicas: 3, minReplicas: 2, parameters: { batchMs: 500 } });
      const node = job.nodeOf(1);
      await trial.pool.signal(job.worker(1)!, 'SIGTERM');
      await sleep(30_000);
      await trial.recoverFrom(() => trial.pool.powerOff(node));
      await trial.finish();
      assertExcused(job, node);
    },
  },
  off: {
    title: 'a node is powered off; a spare',
    goalSeconds: withSpareSeconds,
    run: losesRank0(({ pool }, node) => pool.powerOff(node)),
  },
  cut: {
    title: 'a node is cut off from everything; a spare',
    goalSeconds: withSpareSeconds,
    run: losesRank0(({ pool }, node) => pool.cut(node, 'all')),
  },
  'off-pulling': {
    title: 'a node is powered off while it pulls; a spare',
    goalSeconds: withSpareSeconds,
    run: diesWhilePulling({ hasSpare: true }),
  },
  'off-pulling-elastic': {
    title: 'a node is powered off while it pulls; a spare, elastic',
    goalSeconds: withSpareSeconds,
    run: diesWhilePulling({ minReplicas: 1, hasSpare: true }),
  },
  'off-pulling-no-spare': {
    title: 'a node is powered off while it pulls; elastic',
    goalSeconds: elasticSeconds,
    run: diesWhilePulling({ minReplicas: 1, hasSpare: false }),
  },
  'rank-0-isolated': {
    title: 'rank 0 is cut off for 33 s, just over the heartbeat timeout',
    async run(trial) {
      const job = await trial.train(3, { replicas: 3 });
      const node = job.nodeOf(0);
      await trial.recoverFrom(async () => {
        await trial.pool.cut(node, 'pods');
        await sleep(33_000);
        await trial.pool.heal(node);
      });
      await trial.finish();
      assertBlamesOnly(job, node);
    },
  },
  reboot: {
    title: 'a node reboots at once',
    async run(trial) {
      const job = await trial.train(2, { replicas: 2 });
      const node = job.nodeOf(1);
      await trial.recoverFrom(async () => {
        await trial.pool.powerOff(node);
        await trial.pool.powerOn(node);
      });
      await trial.finish();
      assertExcused(job, node);
    },
  },
  drain: {
    title: 'a node is drained; a spare',
    async run(trial) {
      const job = await trial.train(3, { replicas: 2 });
      await trial.recoverFrom(() => kubectl('drain', job.nodeOf(0), '--delete-emptydir-data'));
      await trial.finish();
      assert.equal(job.status.restarts?.counted, 0);
    },
  },
  kill: {
    title: 'rank 0 is killed, and gets the snapshot of its peer',
    async run(trial) {
      await trial.pool.add(2);
      const checkpoint = { directory: 's3://models/jobs', everySteps: 1000 };
      const job = await trial.submit({ replicas: 2, spec: { checkpoint } });
      await job.until('step 40', () => job.step >= 40);
      await trial.recoverFrom(() => trial.pool.signal(job.worker(0)!, 'SIGKILL'));
      const { progress } = await trial.finish();
      assert.match(progress?.resumedFrom ?? '', /snapshot/);
    },
  },
} satisfies Record<string, Scenario>;
