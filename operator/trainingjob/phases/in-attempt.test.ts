import assert from 'node:assert/strict';
import { conditionOf } from '../conditions.ts';
import { completeRestart, SimulatedCluster, specOf } from '../testing/simulated-cluster.ts';

const mounting = (mountPath: string, source: object) => ({
  spec: {
    volumes: [{ name: 'mine', ...source }],
    containers: [{ name: 'worker', volumeMounts: [{ name: 'mine', mountPath }] }],
  },
});
const emptyDir = { emptyDir: {} };
const claim = { persistentVolumeClaim: { claimName: 'mine' } };

function clusterOf({ template = {}, jobDefaults = {}, ...spec }: Record<string, object> = {}): SimulatedCluster {
  const cluster = new SimulatedCluster(specOf({ workers: { replicas: 2, template }, checkpoint: {}, ...spec }));
  cluster.jobDefaults = jobDefaults;
  return cluster;
}

function untilPodsExist(cluster: SimulatedCluster): SimulatedCluster {
  while (cluster.podNames.length === 0) assert.ok(cluster.reconcileOnce() > 0);
  return cluster;
}

describe('a job without storage', () => {
  const refused = {
    'no volume': {},
    'cleanup.pods: None': { cleanup: { pods: 'None' } },
    'a directory in /tmp': { checkpoint: { directory: '/tmp/run' } },
    'an emptyDir for something else': { template: mounting('/scratch', emptyDir) },
    'a claim for something else': { template: mounting('/data', claim) },
    'an ephemeral volume': { template: mounting('/volume', { ephemeral: { volumeClaimTemplate: {} } }) },
    'an emptyDir of the job defaults': { jobDefaults: { template: mounting('/volume', emptyDir) } },
  };
  for (const [what, spec] of Object.entries(refused)) {
    it(`fails before it trains, and loses its pods, with ${what}`, () => {
      const cluster = clusterOf(spec);
      cluster.reconcile();
      assert.deepEqual([cluster.condition('Failed'), cluster.podNames], ['True NoVolume', []]);
    });
  }

  it('names the ways out, each of which works', () => {
    const cluster = clusterOf();
    cluster.reconcile();
    const { message } = conditionOf(cluster.status, 'Failed')!;
    assert.match(message, /checkpoint\.volumeClaimName .* s3:\/\/ URL.* emptyDir at \/volume\/checkpoints in/);
    for (const spec of [
      { checkpoint: { volumeClaimName: 'mine' } },
      { checkpoint: { directory: 's3://bucket/jobs' } },
      { template: mounting('/volume/checkpoints', emptyDir) },
    ]) {
      const corrected = clusterOf(spec);
      corrected.reconcile();
      assert.deepEqual([corrected.condition('Failed'), corrected.podNames.length], [undefined, 2]);
    }
  });

  const accepted = {
    'steps: 0': { training: { program: { builtin: 'mnist' }, globalBatchSize: 12, steps: 0 } },
    'its own emptyDir at /volume': { template: mounting('/volume', emptyDir) },
    'its own emptyDir named worker-volume': { template: { spec: { volumes: [{ name: 'worker-volume' }] } } },
    'a claim of the job defaults': { jobDefaults: { checkpoint: { volumeClaimName: 'shared' } } },
    'a volume of the job defaults': { jobDefaults: { template: mounting('/volume', claim) } },
  };
  for (const [what, spec] of Object.entries(accepted)) {
    it(`starts with ${what}`, () => {
      const cluster = clusterOf(spec);
      cluster.reconcile();
      assert.deepEqual([cluster.condition('Failed'), cluster.podNames.length], [undefined, 2]);
    });
  }

  it('starts if a webhook gives its pod a volume', () => {
    const cluster = clusterOf();
    cluster.admitPod = ({ spec }) => {
      spec.volumes = spec.volumes!.map((each) =>
        each.name === 'worker-volume' ? { name: each.name, ...claim } : each,
      );
      return undefined;
    };
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), undefined);
    assert.equal(cluster.condition('CheckpointsPersistent'), 'True OnVolume');
  });

  it('goes on if it already trains when this operator first sees its pods, also after a restart', () => {
    const cluster = untilPodsExist(clusterOf());
    for (const name of cluster.podNames) cluster.run(name);
    cluster.report = { job: { uid: 'job-1', attempt: 1 }, step: 2, totalSteps: 3, engine: 'xla' };
    cluster.reconcile();
    assert.deepEqual([cluster.status.phase, cluster.podNames], ['Running', ['vgg-w0-a1', 'vgg-w1-a1']]);

    cluster.terminate('vgg-w0-a1', 137);
    completeRestart(cluster);
    assert.equal(cluster.condition('Failed'), undefined);
    assert.ok(cluster.podNames.includes('vgg-w0-a2'));
  });
});
