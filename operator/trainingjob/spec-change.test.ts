import assert from 'node:assert/strict';
import { runningCluster, specOf } from './testing/simulated-cluster.ts';

describe('a changed spec', () => {
  it('does not restart a finished job, and emits one event', () => {
    const cluster = runningCluster();
    for (const name of cluster.podNames) cluster.terminate(name, 0);
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Succeeded');
    cluster.edit(specOf({ training: { program: { builtin: 'mnist' }, globalBatchSize: 12, steps: 9 } }));
    cluster.reconcile();
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Succeeded');
    assert.deepEqual(cluster.events.slice(-2), ['Succeeded', 'AlreadyFinished']);
  });

  it('is deferred to the next attempt if it affects the worker config', () => {
    const cluster = runningCluster();
    cluster.edit(specOf({ limits: { startupSeconds: 5 }, checkpoint: { everySteps: 7 } }));
    cluster.reconcile();
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Running');
    assert.deepEqual(cluster.events.slice(-2), ['Running', 'ChangeDeferred']);
  });

  it('emits no event if it takes effect immediately', () => {
    const cluster = runningCluster();
    cluster.edit(specOf({ failurePolicy: { maxRestarts: 1 }, cleanup: { ttlSecondsAfterFinished: 60 } }));
    cluster.reconcile();
    assert.equal(cluster.events.at(-1), 'Running');
  });
});
