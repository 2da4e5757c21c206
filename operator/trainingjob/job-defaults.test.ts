import assert from 'node:assert/strict';
import { discardingTemplate, SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

const resources = { requests: { cpu: '2', memory: '8Gi' }, limits: { memory: '8Gi', 'rdma/hca': '1' } };
const worker = { resources, envFrom: [{ secretRef: { name: 's3' } }], env: [{ name: 'NCCL_IB_HCA', value: 'mlx5' }] };
const template = {
  metadata: { annotations: { 'karpenter.sh/do-not-disrupt': 'true' } },
  spec: {
    imagePullSecrets: [{ name: 'registry' }],
    serviceAccountName: 'training',
    priorityClassName: 'batch',
    nodeSelector: { pool: 'gpu', zone: 'a' },
    tolerations: [{ key: 'gpu', operator: 'Exists' }],
    containers: [worker],
  },
};
const defaults = { checkpoint: { directory: 's3://models/all' }, queueName: 'shared', template };

function started(spec: object, jobDefaults: SimulatedCluster['jobDefaults']): SimulatedCluster {
  const cluster = new SimulatedCluster(specOf({ checkpoint: {}, ...spec }));
  cluster.jobDefaults = jobDefaults;
  cluster.reconcile();
  return cluster;
}

describe("an administrator's job defaults", () => {
  it('apply to a job that sets nothing', () => {
    const cluster = started({}, defaults);
    assert.partialDeepStrictEqual(cluster.pod('vgg-w0-a1'), template);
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
      [[], { requests: { cpu: '2' }, limits: { memory: '1Gi', 'rdma/hca': '1' } }],
    );
    assert.equal(cluster.condition('CheckpointsPersistent'), 'True OnVolume');
    assert.equal(cluster.observe()?.job?.spec.scheduling?.queueName, 'mine');
  });

  it("yield to the job's variable even if they set that variable twice", () => {
    const withValues = (...values: string[]) => ({
      spec: { containers: [{ name: 'worker', env: values.map((value) => ({ name: 'A', value })) }] },
    });
    const cluster = started(
      { workers: { replicas: 1, template: withValues('own') } },
      { checkpoint: defaults.checkpoint, template: withValues('1', '2') },
    );
    const variables = cluster.pod('vgg-w0-a1').spec.containers[0]?.env?.filter(({ name }) => name === 'A');
    assert.deepEqual(variables, [{ name: 'A', value: 'own' }]);
  });

  it("are merged with the job's maps and named lists", () => {
    const env = [{ name: 'NCCL_IB_HCA', value: 'mlx4' }];
    const containers = [{ name: 'main', env }, { name: 'sidecar' }];
    const own = { nodeSelector: { zone: 'b' }, imagePullSecrets: [{ name: 'mine' }], containers };
    const { spec } = started({ workers: { replicas: 1, template: { spec: own } } }, defaults).pod('vgg-w0-a1');
    assert.deepEqual(spec.nodeSelector, { pool: 'gpu', zone: 'b' });
    assert.deepEqual(spec.imagePullSecrets, [{ name: 'registry' }, { name: 'mine' }]);
    assert.deepEqual(
      spec.containers.map(({ name, env: all = [] }) => [name, all.filter((each) => each.name.startsWith('NCCL'))]),
      [
        ['main', env],
        ['sidecar', []],
      ],
    );
  });

  it('never change for an existing job, which would lose its checkpoints', () => {
    for (const initial of [defaults, undefined]) {
      const cluster = started(initial ? {} : { workers: { replicas: 2, template: discardingTemplate } }, initial);
      cluster.jobDefaults = { checkpoint: { directory: 's3://other/place' } };
      cluster.terminate('vgg-w0-a1', 137);
      cluster.reconcile();
      assert.equal(cluster.observe()?.job?.spec.checkpoint.directory, initial?.checkpoint.directory ?? 'checkpoints');
    }
  });
});
