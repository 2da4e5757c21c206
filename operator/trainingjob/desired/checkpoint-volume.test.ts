import assert from 'node:assert/strict';
import { configVariable } from '@hayate/crds/worker-config.ts';
import type { Pod } from '../../kube/core.ts';
import { discardingTemplate, SimulatedCluster, specOf } from '../testing/simulated-cluster.ts';

/** A simulated cluster in which the job's pods have been created. */
function clusterOf(checkpoint: object, podSpec: object = {}): SimulatedCluster {
  const cluster = new SimulatedCluster(specOf({ workers: { replicas: 2, template: { spec: podSpec } }, checkpoint }));
  cluster.reconcile();
  return cluster;
}

/** The pod of rank 0 of a job that sets a PVC, although the administrator's template has a checkpoint volume. */
function claimedDespite(podSpec: object): Pod {
  const cluster = new SimulatedCluster(specOf({ checkpoint: { volumeClaimName: 'data' } }));
  cluster.jobDefaults = { template: { spec: podSpec } };
  cluster.reconcile();
  return cluster.pod('vgg-w0-a1');
}

/** The worker's mounts and the pod's volumes, excluding those that every worker has. */
const volumesOf = ({ spec }: Pod) =>
  [spec.containers[0]?.['volumeMounts'], spec['volumes']].map((entries) =>
    (entries as { name: string }[]).filter(
      ({ name }) => !['worker-tmp', 'worker-shm', 'hayate-credentials'].includes(name),
    ),
  );
const volumeVariable = ({ spec }: Pod) => spec.containers[0]?.env?.find(({ name }) => name === 'HAYATE_VOLUME')?.value;
/** The condition `CheckpointsPersistent`. Asserts that all workers are told the same. */
const keptIn = (cluster: SimulatedCluster) => {
  const found = cluster.status.conditions?.find(({ type }) => type === 'CheckpointsPersistent');
  for (const name of cluster.podNames) {
    const config = cluster.pod(name).spec.containers[0]?.env?.find((variable) => variable.name === configVariable);
    assert.equal(JSON.parse(config!.value!).hasPersistentCheckpoints, found?.status === 'True');
  }
  return `${found?.status}: ${found?.message}`;
};

describe('weights that are sharded across pods', () => {
  const mounted = (mountPath: string, source: object) => ({
    volumes: [{ name: 'shared', ...source }],
    containers: [{ name: 'worker', volumeMounts: [{ name: 'shared', mountPath }] }],
  });
  const claim = { persistentVolumeClaim: { claimName: 'shared' } };
  const start = (checkpoint: object, spec: object = {}, { replicas = 2, defaults = {} } = {}) => {
    const memory = { sharding: 'Full' };
    const cluster = new SimulatedCluster(specOf({ workers: { replicas, template: { spec } }, checkpoint, memory }));
    cluster.jobDefaults = defaults;
    cluster.reconcile();
    return cluster;
  };

  it('are rejected before any pod is created if the pods cannot share the checkpoint directory', () => {
    for (const cluster of [
      start({}),
      start({ volumeClaimName: 'data' }, mounted('/shared', claim)),
      start({ directory: '/shared/run' }, mounted('/shared', { emptyDir: {} })),
      start({ directory: '/tmp/run' }),
    ]) {
      assert.deepEqual([cluster.condition('Accepted'), cluster.podNames], ['False Invalid', []]);
      assert.match(cluster.status.conditions?.[0]?.message ?? '', /memory.sharding: Full .* s3:\/\/ URL/);
    }
  });

  it('are accepted if the directory may be shared, also by a volume that a webhook adds', () => {
    for (const cluster of [
      start({ volumeClaimName: 'data' }, {}, { replicas: 1 }),
      start({ directory: 's3://bucket/run' }),
      start({}, {}, { defaults: { checkpoint: { directory: 's3://bucket/run' } } }),
      start({}, mounted('/volume', claim)),
      start({ directory: '/shared/run' }, mounted('/shared', claim)),
    ])
      assert.equal(cluster.status.phase, 'Starting');
    assert.equal(start({ directory: '/injected/run' }).condition('Accepted'), 'True Valid');
  });
});

describe('the checkpoint volume', () => {
  it("is the job's PVC, mounted only by rank 0 and writable by a non-root user", () => {
    const cluster = clusterOf({ volumeClaimName: 'data' });
    const [zero, one] = [cluster.pod('vgg-w0-a1'), cluster.pod('vgg-w1-a1')];
    assert.deepEqual(volumesOf(zero), [
      [{ name: 'worker-volume', mountPath: '/volume' }],
      [{ name: 'worker-volume', persistentVolumeClaim: { claimName: 'data' } }],
    ]);
    assert.partialDeepStrictEqual(zero.spec, { securityContext: { fsGroup: 1000 } });
    assert.deepEqual(volumesOf(one), [[], []]);
    assert.deepEqual([volumeVariable(zero), volumeVariable(one)], ['/volume', '/volume']);
    assert.match(keptIn(cluster), /^True: .* in \/volume\/checkpoints, on PersistentVolumeClaim data$/);
  });

  it('is not needed for a directory in S3', () => {
    assert.match(keptIn(clusterOf({ directory: 's3://models/a' })), /^True: .* are in s3:\/\/models\/a$/);
  });

  it('may be an emptyDir of the template, and a condition warns about it', () => {
    const cluster = clusterOf({}, discardingTemplate.spec);
    assert.deepEqual(volumesOf(cluster.pod('vgg-w0-a1'))[1], [{ name: 'worker-volume', emptyDir: {} }]);
    assert.match(keptIn(cluster), /^False: .* a restart begins at step 0.*checkpoint\.volumeClaimName$/);
  });

  const ofTemplate = (mountPath: string, volume: object) => ({
    securityContext: { fsGroup: 7 },
    containers: [{ name: 'worker', volumeMounts: [{ name: 'mine', mountPath }] }],
    volumes: [{ name: 'mine', ...volume }],
  });
  const nfs = { nfs: { server: 'files', path: '/' } };

  it("is the template's mount at /volume, unless the job sets a PVC", () => {
    const own = clusterOf({}, ofTemplate('/volume/', nfs));
    assert.deepEqual(volumesOf(own.pod('vgg-w0-a1')), volumesOf(own.pod('vgg-w1-a1')));
    assert.match(keptIn(own), /^True: .* on volume mine$/);
    const claimed = claimedDespite(ofTemplate('/volume/', nfs));
    assert.deepEqual(volumesOf(claimed)[0], [{ name: 'worker-volume', mountPath: '/volume' }]);
    assert.partialDeepStrictEqual(claimed.spec, { securityContext: { fsGroup: 7 } });
  });

  it('is not persistent if it has no source, which kubectl apply makes of an empty `emptyDir:`', () => {
    assert.match(keptIn(clusterOf({}, ofTemplate('/volume', {}))), /^False: /);
  });

  it("is the template's worker-volume, unless the job sets a PVC", () => {
    const podSpec = { containers: [{ name: 'worker' }], volumes: [{ name: 'worker-volume', ...nfs }] };
    const own = clusterOf({}, podSpec);
    assert.deepEqual(volumesOf(own.pod('vgg-w0-a1')), [
      [{ name: 'worker-volume', mountPath: '/volume' }],
      [{ name: 'worker-volume', ...nfs }],
    ]);
    assert.match(keptIn(own), /^True: .* on volume worker-volume$/);
    const claimed = claimedDespite(podSpec);
    assert.deepEqual(volumesOf(claimed)[1], [{ name: 'worker-volume', persistentVolumeClaim: { claimName: 'data' } }]);
  });

  const rows = { name: 'rows', persistentVolumeClaim: { claimName: 'data' } };
  const rowsMount = { name: 'rows', mountPath: '/rows', subPath: 'chats', readOnly: true };
  const withRows = (...volumes: object[]) => ({ volumes, containers: [{ name: 'worker', volumeMounts: [rowsMount] }] });

  it("is the template's volume with the job's PVC, so that a pod names the PVC once", () => {
    const cluster = clusterOf({ volumeClaimName: 'data' }, withRows(rows));
    for (const zero of [cluster.pod('vgg-w0-a1'), claimedDespite(withRows(rows))]) {
      assert.deepEqual(volumesOf(zero), [[rowsMount, { name: 'rows', mountPath: '/volume' }], [rows]]);
      assert.partialDeepStrictEqual(zero.spec, { securityContext: { fsGroup: 1000 } });
    }
    assert.deepEqual(volumesOf(cluster.pod('vgg-w1-a1')), [[rowsMount], [rows]]);
    assert.match(keptIn(cluster), /^True: .* in \/volume\/checkpoints, on PersistentVolumeClaim data$/);
  });

  it('is refused if the template or the defaults make the PVC read-only, or name it twice', () => {
    const readOnly = withRows({ name: 'rows', persistentVolumeClaim: { claimName: 'data', readOnly: true } });
    const moveAdvice =
      /the volume rows has the claim data with readOnly: true, .* to its entry in volumeMounts\. To change .* of the same name$/;
    for (const [own, defaults, advice] of [
      [readOnly, {}, moveAdvice],
      [{}, readOnly, moveAdvice],
      [withRows(rows), { volumes: [{ ...rows, name: 'site' }] }, /the volumes site and rows both .* keep one/],
    ] as const) {
      const workers = { replicas: 2, template: { spec: own } };
      const cluster = new SimulatedCluster(specOf({ workers, checkpoint: {} }));
      cluster.jobDefaults = { template: { spec: defaults }, checkpoint: { volumeClaimName: 'data' } };
      cluster.reconcile();
      assert.deepEqual([cluster.condition('Accepted'), cluster.podNames], ['False Invalid', []]);
      assert.match(cluster.status.waiting?.message ?? '', advice);
    }
    assert.equal(clusterOf({ volumeClaimName: 'other' }, readOnly).status.phase, 'Starting');
    assert.ok(claimedDespite({ volumes: null }));
  });

  for (const [situation, podSpec] of Object.entries({ 'without data': {}, 'with data on it': withRows(rows) }))
    it(`is reported as in use if another job mounts it on another node, ${situation}`, () => {
      const cluster = clusterOf({ volumeClaimName: 'data' }, podSpec);
      const other = structuredClone(cluster.pod('vgg-w0-a1'));
      const [owner] = other.metadata.ownerReferences ?? [];
      const metadata = { ...other.metadata, name: 'other-w0-a1', ownerReferences: [{ ...owner!, uid: 'other' }] };
      const messageWhere = (nodeName: string) => {
        const resourceVersion = `on ${nodeName}`;
        cluster.pods.put({ ...other, metadata: { ...metadata, resourceVersion }, spec: { ...other.spec, nodeName } });
        cluster.reconcile();
        return cluster.status.conditions?.find(({ type }) => type === 'Running')?.message ?? '';
      };
      for (const name of ['vgg-w0-a1', 'vgg-w1-a1']) {
        const pod = cluster.pod(name);
        cluster.pods.put({
          ...pod,
          metadata: { ...pod.metadata, resourceVersion: 'bound' },
          spec: { ...pod.spec, nodeName: 'a' },
        });
      }
      assert.match(
        messageWhere('b'),
        /vgg-w0-a1 is waiting: PersistentVolumeClaim data is in use by other-w0-a1 on node b,/,
      );
      assert.match(messageWhere('a'), /starts with 2 workers$/);
      metadata.namespace = 'another';
      assert.match(messageWhere('c'), /starts with 2 workers$/);
    });

  it('is persistent if the directory is on any persistent mount', () => {
    for (const [directory, mountPath, volume, isKept] of [
      ['/data/runs', '/data', nfs, true],
      ['/data', '/data/', nfs, true],
      ['/data/runs', '/data/runs/a', nfs, false],
      ['/database', '/data', nfs, false],
      ['/data', '/data', { emptyDir: {} }, false],
      ['/data', '/data', { ephemeral: { volumeClaimTemplate: {} } }, false],
      ['runs', '/volume/runs', nfs, true],
      ['../data', '/data', nfs, true],
    ] as const) {
      const condition = keptIn(clusterOf({ directory }, ofTemplate(mountPath, volume)));
      assert.equal(condition.startsWith('True'), isKept, `${directory} on ${mountPath}: ${condition}`);
    }
  });
});
