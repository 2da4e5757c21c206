import assert from 'node:assert/strict';
import { runningCluster } from '../testing/simulated-cluster.ts';

describe('a sidecar that outlives a successful worker', () => {
  const actionsWith = (pods: string) => {
    const template = { spec: { containers: [{ name: 'worker' }, { name: 'upload' }] } };
    const cluster = runningCluster({ workers: { replicas: 1, template }, cleanup: { pods } });
    cluster.terminate('vgg-w0-a1', 0);
    cluster.change('vgg-w0-a1', { phase: 'Running' });
    cluster.reconcileOnce();
    assert.equal(cluster.status.phase, 'Succeeded');
    return cluster.plan()?.actions.map((action) => [action.kind, 'graceSeconds' in action]);
  };

  it("is stopped with the pod's grace period", () => assert.deepEqual(actionsWith('Running'), [['deletePod', false]]));

  it('keeps running if cleanup.pods is None', () => assert.deepEqual(actionsWith('None'), []));
});
