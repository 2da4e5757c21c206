import assert from 'node:assert/strict';
import type { ContainerStatus } from '../kube/core.ts';
import { runningCluster, SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

const second = 1000;
const recreating = { failurePolicy: { restartStrategy: 'Recreate' } };
const trainerOnly = { containers: [{ name: 'trainer' }] };

describe('planJob, after a failure', () => {
  it('restarts all workers immediately, counting simultaneous failures once', () => {
    const cluster = runningCluster();
    cluster.terminate('vgg-w0-a1', 10);
    cluster.terminate('vgg-w1-a1', 137);
    cluster.reconcileOnce();
    assert.equal(cluster.status.phase, 'Restarting');
    assert.deepEqual(cluster.status.restarts, { counted: 1, nextTime: '2026-01-01T00:00:00.000Z' });
    assert.equal(cluster.status.failures?.[0]?.pod, 'vgg-w1-a1');
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
    assert.deepEqual(cluster.status.restarts, { counted: 1 });
    assert.equal(cluster.condition('Restarting'), 'True Killed');
    for (const name of cluster.podNames) cluster.run(name);
    cluster.reconcile();
    assert.equal(cluster.condition('Restarting'), 'False Running');
  });

  it("does not wait for terminated pods that are held by a finalizer, such as Kueue's", () => {
    const cluster = runningCluster(recreating);
    for (const name of cluster.podNames) cluster.change(name, {}, { finalizers: ['kueue.x-k8s.io/managed'] });
    cluster.terminate('vgg-w0-a1', 137);
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a1'], 'one worker still runs');
    cluster.terminate('vgg-w1-a1', 10);
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w0-a2', 'vgg-w1-a1', 'vgg-w1-a2']);
    for (const name of ['vgg-w0-a2', 'vgg-w1-a2']) cluster.run(name);
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Running');
    assert.equal(cluster.status.workers?.summary, '2/2');
    cluster.edit({ suspend: true });
    cluster.reconcile();
    cluster.nowMs += 3600 * second;
    cluster.reconcile();
    const running = cluster.status.conditions?.find(({ type }) => type === 'Running');
    assert.equal(running?.message, 'spec.suspend is true; all workers are deleted');
  });

  it('does not wait for deleted unscheduled pods that are held by a finalizer', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    for (const name of cluster.podNames) {
      cluster.schedule(name, { reason: 'SchedulingGated', message: 'queued by Kueue' });
      cluster.change(name, {}, { finalizers: ['kueue.x-k8s.io/managed'] });
    }
    cluster.edit({ suspend: true });
    cluster.reconcile();
    cluster.nowMs += second;
    cluster.reconcile();
    const running = cluster.status.conditions?.find(({ type }) => type === 'Running');
    assert.equal(running?.message, 'spec.suspend is true; all workers are deleted');
    cluster.edit({ suspend: false });
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w0-a2', 'vgg-w1-a1', 'vgg-w1-a2']);
  });

  it('keeps the backoff and the startup timeout if the clock is set back', () => {
    const cluster = runningCluster({ limits: { startupSeconds: 30 } });
    for (const name of cluster.podNames) cluster.terminate(name, 21);
    cluster.reconcile();
    const backoffMs = Date.parse(cluster.status.restarts?.nextTime ?? '') - cluster.nowMs;
    assert.deepEqual(cluster.podNames, []);
    cluster.nowMs += 2 * second;
    cluster.setClockBack(3600 * second);
    assert.equal(cluster.plan()?.requeueAfterMs, backoffMs - 2 * second);
    cluster.nowMs += 3 * second;
    cluster.reconcile();
    assert.equal(cluster.status.attempt, 2);
    for (const name of cluster.podNames) cluster.schedule(name);
    cluster.plan();
    cluster.setClockBack(3600 * second);
    assert.equal(cluster.plan()?.requeueAfterMs, 30 * second);
    cluster.nowMs += 30 * second;
    cluster.reconcile();
    assert.equal(cluster.status.failures?.[0]?.class, 'startupTimeout');
  });

  it('waits equally long for the root cause regardless of node clock skew', () => {
    for (const offMs of [0, -3600 * second, 3600 * second]) {
      const cluster = runningCluster();
      cluster.terminate('vgg-w0-a1', 10, { finishedAt: new Date(cluster.nowMs + offMs).toISOString() });
      assert.equal(cluster.plan()?.requeueAfterMs, 3 * second);
      cluster.nowMs += 2 * second;
      assert.equal(cluster.plan()?.requeueAfterMs, second);
      cluster.terminate('vgg-w1-a1', 137);
      cluster.reconcile();
      assert.equal(cluster.status.failures?.[0]?.rank, 1);
    }
  });

  it('recreates the group only after the pods that are within their grace period', () => {
    const cluster = runningCluster(recreating);
    cluster.terminate('vgg-w1-a1', 137);
    cluster.reconcile();
    const deletionTimestamp = new Date(cluster.nowMs + 90 * second).toISOString();
    cluster.change('vgg-w0-a1', {}, { deletionTimestamp, deletionGracePeriodSeconds: 90 });
    cluster.nowMs += 60 * second;
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1'], 'the survivor is still terminating');
    cluster.remove('vgg-w0-a1');
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
  });

  it('shortens the grace period after a failure, but not after a requested termination', () => {
    const graceAfter = (inject: (cluster: SimulatedCluster) => void, template = {}) => {
      const cluster = runningCluster({ ...recreating, workers: { replicas: 2, template } });
      inject(cluster);
      cluster.reconcileOnce();
      return cluster.plan()?.actions.flatMap((action) => (action.kind === 'deletePod' ? [action.graceSeconds] : []));
    };
    const kill = (cluster: SimulatedCluster) => cluster.terminate('vgg-w1-a1', 137);
    assert.deepEqual(graceAfter(kill), [5, 5]);
    assert.deepEqual(graceAfter(kill, { spec: { terminationGracePeriodSeconds: 2 } }), [2, 2]);
    // After a graceful stop, rank 0 needs time to save a checkpoint.
    assert.deepEqual(
      graceAfter((cluster) => cluster.edit({ suspend: true })),
      [undefined, undefined],
    );
    assert.deepEqual(
      graceAfter((cluster) => cluster.requestDeletion('vgg-w1-a1')),
      [undefined],
    );
    assert.deepEqual(
      graceAfter((cluster) => cluster.terminate('vgg-w1-a1', 143)),
      [undefined, undefined],
    );
  });

  it('ignores sidecars injected by a service mesh', () => {
    const cluster = new SimulatedCluster(specOf({ workers: { replicas: 2, template: { spec: trainerOnly } } }));
    cluster.reconcile();
    const mark = (name: string, worker: ContainerStatus) => {
      const pod = cluster.pod(name);
      const containers = [{ name: 'istio-proxy' }, ...pod.spec.containers.filter((c) => c.name !== 'istio-proxy')];
      cluster.pods.put({
        ...pod,
        metadata: { ...pod.metadata, resourceVersion: 'x' },
        spec: { ...pod.spec, containers },
      });
      const proxy = { name: 'istio-proxy', ready: true, state: { running: {} } };
      cluster.change(name, { phase: 'Running', podIP: '127.0.0.9', containerStatuses: [proxy, worker] });
      cluster.reconcile();
    };
    const names = cluster.podNames;
    for (const name of names) mark(name, { name: 'trainer', ready: false, state: { running: {} } });
    assert.equal(cluster.status.phase, 'Starting');
    for (const name of names) mark(name, { name: 'trainer', ready: true, state: { running: {} } });
    assert.equal(cluster.status.phase, 'Running');
    for (const name of names) mark(name, { name: 'trainer', state: { terminated: { exitCode: 0 } } });
    assert.equal(cluster.status.phase, 'Succeeded');
    assert.equal(cluster.status.workers?.succeeded, 2);
    for (const name of names)
      assert.notEqual(cluster.pod(name).metadata.deletionTimestamp, undefined, 'the sidecar is stopped');
  });

  it('keeps the exit code of a pod that is gone before the operator acts', () => {
    const cluster = runningCluster();
    cluster.terminate('vgg-w1-a1', 2, {
      message: '{"class":"configuration","reason":"BadPeers","rank":1,"message":"peers: none"}',
    });
    cluster.reconcileOnce(1);
    cluster.remove('vgg-w1-a1');
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Failed');
    assert.equal(cluster.condition('Failed'), 'True Configuration');
    assert.match(
      cluster.status.conditions?.find((c) => c.type === 'Failed')?.message ?? '',
      /rank 1.*exit code 2.*BadPeers: peers: none/,
    );
  });

  it('fails after maxRestarts and leaves nothing running', () => {
    const cluster = runningCluster({ failurePolicy: { maxRestarts: 1 } });
    cluster.terminate('vgg-w0-a1', 137);
    cluster.reconcile();
    for (const name of cluster.podNames) cluster.run(name);
    cluster.reconcile();
    cluster.terminate('vgg-w1-a1', 1);
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
    assert.equal(cluster.status.restarts?.counted, 1);
    assert.notEqual(cluster.pod('vgg-w0-a2').metadata.deletionTimestamp, undefined);
  });

  it('restarts if a worker is deleted', () => {
    const cluster = runningCluster();
    cluster.remove('vgg-w1-a1');
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Restarting');
    assert.deepEqual(
      cluster.status.failures?.map((f) => [f.class, f.rank]),
      [['podDeleted', 1]],
    );
  });

  it('reports the failed rank of a multi-process pod, or its first rank if the entire pod failed', () => {
    const failuresOf = (fail: (cluster: SimulatedCluster) => void) => {
      const cluster = runningCluster({ workers: { replicas: 2, processesPerWorker: 3 } });
      fail(cluster);
      cluster.reconcile();
      return cluster.status.failures?.map(({ pod, rank }) => [pod, rank]);
    };
    const message = JSON.stringify({ class: 'killed', reason: 'Killed', rank: 5, message: 'rank 5 was killed' });
    assert.deepEqual(
      failuresOf((cluster) => cluster.terminate('vgg-w1-a1', 137, { message })),
      [['vgg-w1-a1', 5]],
    );
    assert.deepEqual(
      failuresOf((cluster) => cluster.terminate('vgg-w1-a1', 137, { reason: 'OOMKilled' })),
      [['vgg-w1-a1', 3]],
    );
    assert.deepEqual(
      failuresOf((cluster) => cluster.remove('vgg-w1-a1')),
      [['vgg-w1-a1', 3]],
    );
  });
});
