import assert from 'node:assert/strict';
import type { Pod } from '../../kube/core.ts';
import { SimulatedWorld, specOf } from '../testing/simulated-world.ts';

/** The job's world once its workers' pods are there. */
function worldOf(checkpoint: object, podSpec: object = {}): SimulatedWorld {
  const world = new SimulatedWorld(specOf({ workers: { replicas: 2, template: { spec: podSpec } }, checkpoint }));
  world.reconcile();
  return world;
}

/** Mounts of the worker and volumes of the pod, but for the scratch places that every worker has. */
const placesOf = ({ spec }: Pod) =>
  [spec.containers[0]?.['volumeMounts'], spec['volumes']].map((places) =>
    (places as { name: string }[]).filter(({ name }) => !['worker-tmp', 'worker-shm'].includes(name)),
  );
const volumeVariable = ({ spec }: Pod) => spec.containers[0]?.env?.find(({ name }) => name === 'HAYATE_VOLUME')?.value;
const keptIn = (world: SimulatedWorld) => {
  const found = world.status.conditions?.find(({ type }) => type === 'CheckpointsKept');
  return `${found?.status}: ${found?.message}`;
};

describe('the volume for checkpoints', () => {
  it('is the claim that the job names, mounted by rank 0 alone, and writable for a worker that is not root', () => {
    const world = worldOf({ volumeClaimName: 'data' });
    const [zero, one] = [world.pod('vgg-w0-a1'), world.pod('vgg-w1-a1')];
    assert.deepEqual(placesOf(zero), [
      [{ name: 'worker-volume', mountPath: '/volume' }],
      [{ name: 'worker-volume', persistentVolumeClaim: { claimName: 'data' } }],
    ]);
    assert.partialDeepStrictEqual(zero.spec, { securityContext: { fsGroup: 1000 } });
    assert.deepEqual(placesOf(one), [[], []]);
    assert.deepEqual([volumeVariable(zero), volumeVariable(one)], ['/volume', '/volume']);
    assert.match(keptIn(world), /^True: .* in \/volume\/checkpoints, on PersistentVolumeClaim data$/);
  });

  it('goes with the pod where the job names none, and the job says what that means', () => {
    const world = worldOf({});
    assert.deepEqual(placesOf(world.pod('vgg-w0-a1'))[1], [{ name: 'worker-volume', emptyDir: {} }]);
    assert.match(keptIn(world), /^False: .* a restart begins at step 0.*checkpoint\.volumeClaimName$/);
  });

  const ofTemplate = (mountPath: string, volume: object) => ({
    securityContext: { fsGroup: 7 },
    containers: [{ name: 'worker', volumeMounts: [{ name: 'mine', mountPath }] }],
    volumes: [{ name: 'mine', ...volume }],
  });
  const nfs = { nfs: { server: 'files', path: '/' } };

  it('is what the template mounts there, unless the job names a claim', () => {
    const own = worldOf({}, ofTemplate('/volume/', nfs));
    assert.deepEqual(placesOf(own.pod('vgg-w0-a1')), placesOf(own.pod('vgg-w1-a1')));
    assert.match(keptIn(own), /^True: .* on volume mine$/);
    const claimed = worldOf({ volumeClaimName: 'data' }, ofTemplate('/volume/', nfs)).pod('vgg-w0-a1');
    assert.deepEqual(placesOf(claimed)[0], [{ name: 'worker-volume', mountPath: '/volume' }]);
    assert.partialDeepStrictEqual(claimed.spec, { securityContext: { fsGroup: 7 } });
  });

  it('is the volume of its name in the template, unless the job names a claim', () => {
    const podSpec = { containers: [{ name: 'worker' }], volumes: [{ name: 'worker-volume', ...nfs }] };
    const own = worldOf({}, podSpec);
    assert.deepEqual(placesOf(own.pod('vgg-w0-a1')), [
      [{ name: 'worker-volume', mountPath: '/volume' }],
      [{ name: 'worker-volume', ...nfs }],
    ]);
    assert.match(keptIn(own), /^True: .* on volume worker-volume$/);
    const claimed = worldOf({ volumeClaimName: 'data' }, podSpec).pod('vgg-w0-a1');
    assert.deepEqual(placesOf(claimed)[1], [{ name: 'worker-volume', persistentVolumeClaim: { claimName: 'data' } }]);
  });

  it('may be held by another job on another node, which the job says while it waits', () => {
    const world = worldOf({ volumeClaimName: 'data' });
    const other = structuredClone(world.pod('vgg-w0-a1'));
    const [owner] = other.metadata.ownerReferences ?? [];
    const metadata = { ...other.metadata, name: 'other-w0-a1', ownerReferences: [{ ...owner!, uid: 'other' }] };
    const messageWhere = (nodeName: string) => {
      const resourceVersion = `on ${nodeName}`;
      world.pods.put({ ...other, metadata: { ...metadata, resourceVersion }, spec: { ...other.spec, nodeName } });
      world.reconcile();
      return world.status.conditions?.find(({ type }) => type === 'Running')?.message ?? '';
    };
    for (const name of ['vgg-w0-a1', 'vgg-w1-a1']) {
      const pod = world.pod(name);
      world.pods.put({
        ...pod,
        metadata: { ...pod.metadata, resourceVersion: 'bound' },
        spec: { ...pod.spec, nodeName: 'a' },
      });
    }
    assert.match(messageWhere('b'), /vgg-w0-a1 waits: PersistentVolumeClaim data is in use by other-w0-a1 on node b,/);
    assert.match(messageWhere('a'), /starts with 2 workers$/);
  });

  it('counts as lasting wherever a mounted volume that outlasts the pod holds the directory', () => {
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
      const said = keptIn(worldOf({ directory }, ofTemplate(mountPath, volume)));
      assert.equal(said.startsWith('True'), isKept, `${directory} on ${mountPath}: ${said}`);
    }
  });
});
