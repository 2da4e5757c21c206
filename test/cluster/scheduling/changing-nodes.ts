/** Scenarios of busy-queue-suite.ts in which nodes leave, return or cannot take a job. */

import assert from 'node:assert/strict';
import { setTimeout } from 'node:timers/promises';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { podResource } from '@hayate/operator/kube/core.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { discardingTemplate } from '@hayate/operator/trainingjob/testing/simulated-cluster.ts';
import { indexOf } from '@hayate/operator/trainingjob/worker-pod.ts';
import { apply, client, kubectl } from '../kubernetes.ts';
import { nodes } from './fixture.ts';
import { apiVersion } from './kueue.ts';
import { gpu, queueLabel, type Scenario, type Tenant } from './tenant.ts';

const unqueued = { [queueLabel]: undefined };

const inPool = (pool: string, sizes: object) => ({
  ...sizes,
  processesPerWorker: 8,
  resourceName: gpu,
  template: { spec: { nodeSelector: { pool } } },
});

const elasticJob = ({ name }: Tenant) => ({
  workers: inPool(name, { replicas: 4, minReplicas: 2 }),
  training: { program: { builtin: 'mnist' }, globalBatchSize: 64, steps: 1_000_000 },
  checkpoint: { directory: 's3://checkpoints' },
  failurePolicy: { maxRestarts: 0 },
  limits: { startupSeconds: 30 },
});

const untilSize = (tenant: Tenant, summary: string) =>
  tenant.until(
    `${summary} workers`,
    () => tenant.status().phase === 'Running' && tenant.status().workers?.summary === summary,
  );

/** Creates the claim `zonal`, whose volume only the nodes of the tenant's own pool can reach. */
async function createZonalClaim({ name }: Tenant): Promise<void> {
  const volume = { accessModes: ['ReadWriteMany'], storageClassName: '' };
  const storage = { storage: '1Gi' };
  const inZone = { nodeSelectorTerms: [{ matchExpressions: [{ key: 'pool', operator: 'In', values: [name] }] }] };
  await apply(
    {
      apiVersion: 'v1',
      kind: 'PersistentVolume',
      metadata: { name },
      spec: { ...volume, capacity: storage, local: { path: '/zonal' }, nodeAffinity: { required: inZone } },
    },
    {
      apiVersion: 'v1',
      kind: 'PersistentVolumeClaim',
      metadata: { name: 'zonal', namespace: name, annotations: { 'pv.kubernetes.io/bind-completed': 'yes' } },
      spec: { ...volume, volumeName: name, resources: { requests: storage } },
    },
  );
}

const shrinksAndGrows =
  (mode: 'unqueued' | 'queued' | 'topology'): Scenario =>
  async (tenant) => {
    await tenant.create({ nodes: 4, quota: 32, hasTopology: mode === 'topology' });
    await tenant.submit('old', 8, elasticJob(tenant), mode === 'unqueued' ? unqueued : {});
    await untilSize(tenant, '4/4');
    const usage = '--output=jsonpath={.status.flavorsUsage[0].resources[0].total}';
    const booked = async () => Number(await kubectl('get', 'clusterqueue', tenant.name, usage));
    const untilBooked = (gpus: number) =>
      tenant.until(`${gpus} booked GPUs`, async () => mode === 'unqueued' || (await booked()) === gpus);
    return async () => {
      await nodes.delete(tenant.worker(1).spec.nodeName!);
      await untilSize(tenant, '3/4');
      await untilBooked(24);
      await apply(nodes.manifest(`fake-${tenant.name}-new`, { pool: tenant.name }));
      await untilSize(tenant, '4/4');
      await untilBooked(32);
      assert.equal(tenant.status().restarts?.counted, 0);
      await tenant.until('the removal of other pods', () => tenant.pods().length === 4);
    };
  };

const oneOfTwoGrows =
  (mode: 'unqueued' | 'queued'): Scenario =>
  async (tenant) => {
    await tenant.create({ nodes: 2, quota: 32 });
    const jobs = ['old', 'young'];
    const spec = { ...elasticJob(tenant), workers: inPool(tenant.name, { replicas: 2, minReplicas: 1 }) };
    const summaries = () => jobs.map((job) => tenant.status(job).workers?.summary ?? '').sort();
    const untilSizes = (expected: string) =>
      tenant.until(
        expected,
        () => summaries().join() === expected && jobs.every((job) => tenant.status(job).phase === 'Running'),
      );
    const labels = mode === 'unqueued' ? unqueued : {};
    // Each job starts on two nodes, and loses one.
    await apply(...['a', 'b'].map((each) => nodes.manifest(`fake-${tenant.name}-${each}`, { pool: tenant.name })));
    for (const job of jobs) await tenant.submit(job, 8, spec, labels);
    await untilSizes('2/2,2/2');
    const nodesOf = (job: string) => {
      // Only the current attempt counts, because a pod on a deleted node stays until the garbage collector removes it.
      const suffix = `-a${tenant.status(job).attempt}`;
      const workers = tenant.pods(job).filter((pod) => indexOf(pod) >= 0 && pod.metadata.name.endsWith(suffix));
      return workers.map((pod) => pod.spec.nodeName!);
    };
    for (const job of jobs) await nodes.delete(nodesOf(job)[1]!);
    await untilSizes('1/2,1/2');
    // Jobs that shrink at the same time may have swapped their nodes.
    const kept = jobs.map((job) => nodesOf(job)[0]!);
    const attempts = jobs.map((job) => tenant.status(job).attempt!);
    return async () => {
      await apply(nodes.manifest(`fake-${tenant.name}-new`, { pool: tenant.name }));
      await untilSizes('1/2,2/2');
      // The other job would have tried by now.
      await setTimeout(20_000);
      const restarts = jobs.map((job, at) => tenant.status(job).attempt! - attempts[at]!);
      assert.deepEqual(new Set(restarts), new Set([0, 1]));
      for (const [at, job] of jobs.entries()) assert.ok(nodesOf(job).includes(kept[at]!));
    };
  };

const returnsAfterReboot =
  (report: object): Scenario =>
  async (tenant) => {
    await tenant.create({ nodes: 1, quota: 8 });
    const spec = { workers: inPool(tenant.name, { replicas: 1 }), failurePolicy: { maxRestarts: 0 } };
    await tenant.submit('old', 8, spec, unqueued);
    await tenant.untilRunning('old');
    return async () => {
      await client.patchStatus(podResource, tenant.name, 'old-w0-a1', { status: { phase: 'Failed', ...report } });
      await tenant.untilRunning('old', 1);
      assert.equal(tenant.status().failures?.[0]?.reason, 'NodeRestarted');
    };
  };

const vanished = { name: 'worker', ready: false, state: { terminated: { exitCode: 255, reason: 'Unknown' } } };

export const changingNodes: Record<string, Scenario> = {
  'shrinks and grows with its nodes outside the queue': shrinksAndGrows('unqueued'),
  'shrinks and grows with its nodes, and books only its size': shrinksAndGrows('queued'),
  'shrinks and grows with the nodes of its topology': shrinksAndGrows('topology'),
  'lets one of two jobs grow onto a new node outside the queue': oneOfTwoGrows('unqueued'),
  'lets one of two jobs grow onto a new node in the queue': oneOfTwoGrows('queued'),
  'excuses a node that returns without its container': returnsAfterReboot({ containerStatuses: [vanished] }),
  'excuses a node that returns without its labels': returnsAfterReboot({ reason: 'NodeAffinity' }),
  'excuses a node that returns without its devices': returnsAfterReboot({ reason: 'UnexpectedAdmissionError' }),

  async 'leaves a node that is powered off, although its pod cannot terminate'(tenant) {
    await tenant.create({ nodes: 3, quota: 16 });
    await tenant.fill(8, { failurePolicy: { maxRestarts: 0 } });
    const node = tenant.worker(1).spec.nodeName!;
    return async () => {
      await nodes.powerOff(node);
      await tenant.untilRunning('old', 1);
      assert.partialDeepStrictEqual(tenant.status().failures, [{ node, reason: 'NodeUnreachable' }]);
      tenant.assertKeptPlace();
    };
  },

  async 'starts on a partial admission'(tenant) {
    await tenant.create({ nodes: 4, quota: 24 });
    return async () => {
      await tenant.submit('old', 8, elasticJob(tenant));
      await untilSize(tenant, '3/4');
      assert.deepEqual([tenant.status().attempt, tenant.pods().length], [1, 3]);
      assert.match(conditionOf(tenant.status(), 'ReducedSize')!.message, /not when quota becomes free/);
    };
  },

  async 'stays at its size if a new node brings no quota, and gets new quota when it is resumed'(tenant) {
    await tenant.create({ nodes: 3, quota: 24 });
    await tenant.submit('old', 8, elasticJob(tenant));
    await untilSize(tenant, '3/4');
    return async () => {
      await apply(nodes.manifest(`fake-${tenant.name}-new`, { pool: tenant.name }));
      await tenant.untilRunning('old', tenant.status().attempt);
      const changes = tenant.status().elastic?.resizes.map(({ from, to }) => `${from} to ${to}`);
      assert.deepEqual(changes, ['3 to 3', '4 to 3']);

      const raise = [{ op: 'replace', path: '/spec/resourceGroups/0/flavors/0/resources/0/nominalQuota', value: 32 }];
      await kubectl('patch', 'clusterqueue', tenant.name, '--type=json', `--patch=${JSON.stringify(raise)}`);
      await tenant.edit('old', { spec: { suspend: true } });
      await tenant.until('the suspension', () => tenant.status().phase === 'Suspended' && tenant.pods().length === 0);
      await tenant.edit('old', { spec: { suspend: false } });
      await untilSize(tenant, '4/4');
    };
  },

  async 'shrinks to the nodes that reach its volume'(tenant) {
    await tenant.create({ nodes: 3, quota: 32 });
    await createZonalClaim(tenant);
    await apply(nodes.manifest(`fake-${tenant.name}-away`, { pool: `${tenant.name}-away` }));
    const inPools = { key: 'pool', operator: 'In', values: [tenant.name, `${tenant.name}-away`] };
    const required = { nodeSelectorTerms: [{ matchExpressions: [inPools] }] };
    const spec = {
      affinity: { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: required } },
      volumes: [{ name: 'data', persistentVolumeClaim: { claimName: 'zonal' } }],
      containers: [{ name: 'worker', volumeMounts: [{ name: 'data', mountPath: '/data' }] }],
    };
    const job = elasticJob(tenant);
    return async () => {
      await tenant.submit('old', 8, { ...job, workers: { ...job.workers, template: { spec } } }, unqueued);
      await untilSize(tenant, '3/4');
      assert.match(tenant.status().elastic!.resizes[0]!.message, /PersistentVolumeClaim zonal/);
    };
  },

  async 'does not shrink while its rank 0 has the only checkpoints'(tenant) {
    await tenant.create({ nodes: 4, quota: 32 });
    const job = elasticJob(tenant);
    const spec = { nodeSelector: { pool: tenant.name }, ...discardingTemplate.spec };
    const workers = { ...job.workers, template: { spec } };
    await tenant.submit('old', 8, { ...job, workers, checkpoint: {}, limits: {} }, unqueued);
    await untilSize(tenant, '4/4');
    const rank0 = tenant.worker(0).metadata.uid;
    return async () => {
      await nodes.delete(tenant.worker(1).spec.nodeName!);
      await tenant.until('an unschedulable pod', () => /Unschedulable/.test(tenant.message('Running')));
      // Any other elastic job shrinks after 10 s.
      await setTimeout(20_000);
      await apply(nodes.manifest(`fake-${tenant.name}-new`, { pool: tenant.name }));
      await untilSize(tenant, '4/4');
      assert.deepEqual([tenant.worker(0).metadata.uid, tenant.status().elastic], [rank0, undefined]);
    };
  },

  async 'frees the node of a standby pod that is too little for a larger size'(tenant) {
    await tenant.create({ nodes: 3, quota: 32 });
    await tenant.submit('old', 8, elasticJob(tenant), unqueued);
    await untilSize(tenant, '3/4');
    const message = JSON.stringify({ class: 'configuration', reason: 'UnevenBatch', rank: 0, message: 'no mean' });
    const failed = { ...vanished, state: { terminated: { exitCode: exitCodes.configuration, message } } };
    const status = { phase: 'Failed', containerStatuses: [failed] };
    return async () => {
      await client.patchStatus(podResource, tenant.name, tenant.worker(0).metadata.name, { status });
      await untilSize(tenant, '2/4');
      await tenant.until('the release', () => tenant.status().elastic?.standbyReleaseTime !== undefined);
      await tenant.until('the removal of the standby pods', () => tenant.pods().length === 2);
      await apply(nodes.manifest(`fake-${tenant.name}-new`, { pool: tenant.name }));
      await untilSize(tenant, '4/4');
    };
  },

  async 'leaves a faulty node whose name is not its hostname label'(tenant) {
    await tenant.create({ nodes: 0, quota: 16, hasTopology: true });
    const hostnames = [0, 1, 2].map((index) => `fake-${tenant.name}-${index}`);
    await apply(
      ...hostnames.map((name) => nodes.manifest(`${name}.zone`, { pool: tenant.name, 'kubernetes.io/hostname': name })),
      // Kueue 0.19.2 takes a node for deleted unless one is named after its hostname label.
      ...hostnames.map((name) => nodes.manifest(name, { pool: 'none', 'kubernetes.io/hostname': `not-${name}` })),
    );
    await tenant.fill();
    return async () => {
      tenant.assertAvoids(await tenant.failWorker(18));
      assert.equal(tenant.status().restarts?.counted, 1);
    };
  },

  async 'gives back its admission if a ResourceQuota refuses a pod'(tenant) {
    await tenant.create({ nodes: 2, quota: 16 });
    const metadata = { name: 'capped', namespace: tenant.name };
    await apply({ apiVersion: 'v1', kind: 'ResourceQuota', metadata, spec: { hard: { [`requests.${gpu}`]: 8 } } });
    await kubectl('wait', 'resourcequota/capped', '--namespace', tenant.name, '--for=jsonpath={.status.used}');
    await tenant.submit('old', 8, { limits: { startupSeconds: 10 } });
    await tenant.until('the refusal', () => /exceeded quota/.test(tenant.message('Running')));
    return async () => {
      await tenant.submit('young', 8, { workers: inPool(tenant.name, { replicas: 1 }) });
      await tenant.untilRunning('young');
    };
  },

  async 'gives back every admission away from its volume, and returns to its zone'(tenant) {
    const { name } = tenant;
    const away = `${name}-away`;
    const flavors = [name, away].map((flavor) => ({ name: flavor, resources: [{ name: gpu, nominalQuota: 16 }] }));
    await tenant.create({ nodes: 2, quota: 16, spec: { resourceGroups: [{ coveredResources: [gpu], flavors }] } });
    await apply(
      { apiVersion, kind: 'ResourceFlavor', metadata: { name: away }, spec: { nodeLabels: { pool: away } } },
      ...[0, 1].map((index) => nodes.manifest(`fake-${away}-${index}`, { pool: away })),
    );
    await createZonalClaim(tenant);
    await tenant.submit('other');
    await tenant.untilRunning('other');
    await tenant.submit('old', 8, { checkpoint: { volumeClaimName: 'zonal' }, limits: { startupSeconds: 10 } });
    return async () => {
      await tenant.until('the advice', () => /PersistentVolumeClaim zonal/.test(tenant.message('Running')));
      await tenant.until('two returns', () => (tenant.status().scheduling?.returnedAdmissions ?? 0) >= 2);
      await Promise.all(tenant.pods('other').map((pod) => nodes.terminate(pod, 0)));
      await tenant.untilRunning('old');
    };
  },

  async 'is not healthy for Helm before it runs'(tenant) {
    await tenant.create({ nodes: 0, quota: 16 });
    return () => assert.rejects(tenant.helmUpgrade('5s'), /InProgress|deadline/);
  },
};
