import assert from 'node:assert/strict';
import { Store } from '../kube/store.ts';
import { SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

describe('the removal of the pods of an elastic job', () => {
  it('gives the long grace period only to a worker that has started, and none to one that has never run', () => {
    const workers = { replicas: 2, minReplicas: 1 };
    const cluster = new SimulatedCluster(specOf({ workers, checkpoint: { volumeClaimName: 'saved' } }));
    cluster.nodes = { availability: 'served', store: new Store() };
    cluster.reconcile();
    cluster.run('vgg-w0-a1', false);
    cluster.schedule('vgg-w1-a1');
    cluster.edit({ suspend: true });
    // The first reconcile records the suspension.
    const deletions = () => cluster.plan()!.actions.filter((action) => action.kind === 'deletePod');
    if (deletions().length === 0) cluster.reconcileOnce();
    const graceSeconds = Object.fromEntries(deletions().map((action) => [action.name, action.graceSeconds]));
    assert.deepEqual(graceSeconds, { 'vgg-w0-a1': undefined, 'vgg-w1-a1': 1 });
  });
});
