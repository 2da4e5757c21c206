import assert from 'node:assert/strict';
import { SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

const defaults = {
  checkpoint: { directory: 's3://models/all' },
  resources: { requests: { cpu: '2', memory: '8Gi' }, limits: { memory: '8Gi' } },
  envFrom: [{ secretRef: { name: 's3' } }],
  tolerations: [{ key: 'gpu', operator: 'Exists' }],
  queueName: 'shared',
};

function started(spec: object, jobDefaults: SimulatedCluster['jobDefaults']): SimulatedCluster {
  const cluster = new SimulatedCluster(specOf(spec));
  cluster.jobDefaults = jobDefaults;
  cluster.reconcile();
  return cluster;
}

describe("an administrator's job defaults", () => {
  it('apply to a job that sets nothing', () => {
    const cluster = started({}, defaults);
    const { resources, envFrom, tolerations } = defaults;
    assert.partialDeepStrictEqual(cluster.pod('vgg-w0-a1').spec, { tolerations, containers: [{ resources, envFrom }] });
    assert.equal(cluster.condition('CheckpointsPersistent'), 'True InObjectStorage');
    assert.equal(cluster.observe()?.job?.spec.scheduling?.queueName, 'shared');
  });

  it("yield to the job's own settings", () => {
    const spec = { tolerations: [], containers: [{ name: 'main', resources: { limits: { memory: '1Gi' } } }] };
    const own = { checkpoint: { volumeClaimName: 'mine' }, scheduling: { queueName: 'mine' } };
    const cluster = started({ ...own, workers: { replicas: 1, template: { spec } } }, defaults);
    const { tolerations, containers } = cluster.pod('vgg-w0-a1').spec;
    assert.deepEqual(
      [tolerations, containers[0]?.resources],
      [[], { requests: { cpu: '2' }, limits: { memory: '1Gi' } }],
    );
    assert.equal(cluster.condition('CheckpointsPersistent'), 'True OnVolume');
    assert.equal(cluster.observe()?.job?.spec.scheduling?.queueName, 'mine');
  });

  it('never change for an existing job, which would lose its checkpoints', () => {
    for (const initial of [defaults, undefined]) {
      const cluster = started({}, initial);
      cluster.jobDefaults = { checkpoint: { directory: 's3://other/place' } };
      cluster.terminate('vgg-w0-a1', 137);
      cluster.reconcile();
      assert.equal(cluster.observe()?.job?.spec.checkpoint.directory, initial?.checkpoint.directory ?? 'checkpoints');
    }
  });
});
