import assert from 'node:assert/strict';
import type { ContainerStatus } from '../kube/core.ts';
import { runningWorld, SimulatedWorld, specOf } from './testing/simulated-world.ts';

const second = 1000;
const trainerAlone = { containers: [{ name: 'trainer' }] };

describe('planJob, after a failure', () => {
  it('restarts the whole group under the next attempt after the backoff, once for two failures at once', () => {
    const world = runningWorld();
    world.end('vgg-w0-a1', 10);
    world.end('vgg-w1-a1', 137);
    world.reconcile();
    assert.equal(world.status.phase, 'Restarting');
    assert.deepEqual(world.status.restarts, { counted: 1, nextTime: '2026-01-01T00:00:05.000Z' });
    assert.equal(world.status.failures?.[0]?.pod, 'vgg-w1-a1');
    assert.deepEqual(world.podNames, []);
    assert.equal(world.plan()?.requeueAfterMs, 5 * second);
    world.nowMs += 5 * second;
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
    assert.deepEqual(world.status.restarts, { counted: 1 });
    assert.equal(world.condition('Restarting'), 'True Killed');
    for (const name of world.podNames) world.run(name);
    world.reconcile();
    assert.equal(world.condition('Restarting'), 'False Running');
  });

  it('does not wait for pods that have ended and that only a finalizer keeps, as those of a Kueue group', () => {
    const world = runningWorld();
    for (const name of world.podNames) world.change(name, {}, { finalizers: ['kueue.x-k8s.io/managed'] });
    world.end('vgg-w0-a1', 137);
    world.reconcile();
    world.nowMs += 5 * second;
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a1', 'vgg-w1-a1'], 'one worker still runs');
    world.end('vgg-w1-a1', 10);
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a1', 'vgg-w0-a2', 'vgg-w1-a1', 'vgg-w1-a2']);
    for (const name of ['vgg-w0-a2', 'vgg-w1-a2']) world.run(name);
    world.reconcile();
    assert.equal(world.status.phase, 'Running');
    assert.equal(world.status.workers?.summary, '2/2');
    world.edit({ suspend: true });
    world.reconcile();
    world.nowMs += 3600 * second;
    world.reconcile();
    const running = world.status.conditions?.find(({ type }) => type === 'Running');
    assert.equal(running?.message, 'spec.suspend is true; all workers are deleted');
  });

  it('does not wait for deleted pods that never had a node and that only a finalizer keeps', () => {
    const world = new SimulatedWorld();
    world.reconcile();
    for (const name of world.podNames) {
      world.schedule(name, { reason: 'SchedulingGated', message: 'queued by Kueue' });
      world.change(name, {}, { finalizers: ['kueue.x-k8s.io/managed'] });
    }
    world.edit({ suspend: true });
    world.reconcile();
    world.nowMs += second;
    world.reconcile();
    const running = world.status.conditions?.find(({ type }) => type === 'Running');
    assert.equal(running?.message, 'spec.suspend is true; all workers are deleted');
    world.edit({ suspend: false });
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a1', 'vgg-w0-a2', 'vgg-w1-a1', 'vgg-w1-a2']);
  });

  it('waits as long as the backoff and the startup limit say when somebody sets the clock back', () => {
    const world = runningWorld({ limits: { startupSeconds: 30 } });
    for (const name of world.podNames) world.end(name, 137);
    world.reconcile();
    world.nowMs += 2 * second;
    world.setClockBack(3600 * second);
    assert.equal(world.plan()?.requeueAfterMs, 3 * second);
    world.nowMs += 3 * second;
    world.reconcile();
    assert.equal(world.status.attempt, 2);
    for (const name of world.podNames) world.schedule(name);
    world.plan();
    world.setClockBack(3600 * second);
    assert.equal(world.plan()?.requeueAfterMs, 30 * second);
    world.nowMs += 30 * second;
    world.reconcile();
    assert.equal(world.status.failures?.[0]?.class, 'startupTimeout');
  });

  it('gives the culprit the same time to be found, whatever the clocks of nodes say', () => {
    for (const offMs of [0, -3600 * second, 3600 * second]) {
      const world = runningWorld();
      world.end('vgg-w0-a1', 10, { finishedAt: new Date(world.nowMs + offMs).toISOString() });
      assert.equal(world.plan()?.requeueAfterMs, 3 * second);
      world.nowMs += 2 * second;
      assert.equal(world.plan()?.requeueAfterMs, second);
      world.end('vgg-w1-a1', 137);
      world.reconcile();
      assert.equal(world.status.failures?.[0]?.rank, 1);
    }
  });

  it('waits until every pod of the old attempt is gone', () => {
    const world = runningWorld();
    world.end('vgg-w1-a1', 137);
    world.reconcile();
    world.nowMs += 60 * second;
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a1'], 'the survivor is still terminating');
    world.remove('vgg-w0-a1');
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
  });

  it('gives the workers of a failed attempt little time to end, and those that were asked to end all of theirs', () => {
    const graceAfter = (happen: (world: SimulatedWorld) => void, template = {}) => {
      const world = runningWorld({ workers: { replicas: 2, template } });
      happen(world);
      world.pass();
      return world.plan()?.actions.flatMap((action) => (action.kind === 'deletePod' ? [action.graceSeconds] : []));
    };
    const kill = (world: SimulatedWorld) => world.end('vgg-w1-a1', 137);
    assert.deepEqual(graceAfter(kill), [5, 5]);
    assert.deepEqual(graceAfter(kill, { spec: { terminationGracePeriodSeconds: 2 } }), [2, 2]);
    // Rank 0 saves the step at which the group stops together.
    assert.deepEqual(
      graceAfter((world) => world.edit({ suspend: true })),
      [undefined, undefined],
    );
    assert.deepEqual(
      graceAfter((world) => world.ask('vgg-w1-a1')),
      [undefined],
    );
    assert.deepEqual(
      graceAfter((world) => world.end('vgg-w1-a1', 143)),
      [undefined, undefined],
    );
  });

  it('sees the worker alone, whatever containers a service mesh puts around it', () => {
    const world = new SimulatedWorld(specOf({ workers: { replicas: 2, template: { spec: trainerAlone } } }));
    world.reconcile();
    const mark = (name: string, worker: ContainerStatus) => {
      const pod = world.pod(name);
      const containers = [{ name: 'istio-proxy' }, ...pod.spec.containers.filter((c) => c.name !== 'istio-proxy')];
      world.pods.put({
        ...pod,
        metadata: { ...pod.metadata, resourceVersion: 'x' },
        spec: { ...pod.spec, containers },
      });
      const proxy = { name: 'istio-proxy', ready: true, state: { running: {} } };
      world.change(name, { phase: 'Running', podIP: '127.0.0.9', containerStatuses: [proxy, worker] });
      world.reconcile();
    };
    const names = world.podNames;
    for (const name of names) mark(name, { name: 'trainer', ready: false, state: { running: {} } });
    assert.equal(world.status.phase, 'Starting');
    for (const name of names) mark(name, { name: 'trainer', ready: true, state: { running: {} } });
    assert.equal(world.status.phase, 'Running');
    for (const name of names) mark(name, { name: 'trainer', state: { terminated: { exitCode: 0 } } });
    assert.equal(world.status.phase, 'Succeeded');
    assert.equal(world.status.workers?.succeeded, 2);
    for (const name of names) assert.notEqual(world.pod(name).metadata.deletionTimestamp, undefined, 'the proxy goes');
  });

  it('keeps the exit code of a pod that is gone before the operator acts', () => {
    const world = runningWorld();
    world.end('vgg-w1-a1', 2, {
      message: '{"class":"configuration","reason":"BadPeers","rank":1,"message":"peers: none"}',
    });
    world.pass(1);
    world.remove('vgg-w1-a1');
    world.reconcile();
    assert.equal(world.status.phase, 'Failed');
    assert.equal(world.condition('Failed'), 'True Configuration');
    assert.match(
      world.status.conditions?.find((c) => c.type === 'Failed')?.message ?? '',
      /rank 1.*exit code 2.*BadPeers: peers: none/,
    );
  });

  it('fails when the restarts are used up, leaving nothing running', () => {
    const world = runningWorld({ failurePolicy: { maxRestarts: 1 } });
    world.end('vgg-w0-a1', 137);
    world.reconcile();
    world.remove('vgg-w1-a1');
    world.nowMs += 5 * second;
    world.reconcile();
    for (const name of world.podNames) world.run(name);
    world.reconcile();
    world.end('vgg-w1-a2', 1);
    world.reconcile();
    assert.equal(world.condition('Failed'), 'True MaxRestartsReached');
    assert.equal(world.status.restarts?.counted, 1);
    assert.notEqual(world.pod('vgg-w0-a2').metadata.deletionTimestamp, undefined);
  });

  it('restarts the group when somebody deletes a worker', () => {
    const world = runningWorld();
    world.remove('vgg-w1-a1');
    world.reconcile();
    assert.equal(world.status.phase, 'Restarting');
    assert.deepEqual(
      world.status.failures?.map((f) => [f.class, f.rank]),
      [['podDeleted', 1]],
    );
  });

  it('names the rank that failed in a pod of several, or the first of them where the whole pod did', () => {
    const failuresOf = (fail: (world: SimulatedWorld) => void) => {
      const world = runningWorld({ workers: { replicas: 2, processesPerWorker: 3 } });
      fail(world);
      world.reconcile();
      return world.status.failures?.map(({ pod, rank }) => [pod, rank]);
    };
    const message = JSON.stringify({ class: 'killed', reason: 'Killed', rank: 5, message: 'rank 5 was killed' });
    assert.deepEqual(
      failuresOf((world) => world.end('vgg-w1-a1', 137, { message })),
      [['vgg-w1-a1', 5]],
    );
    assert.deepEqual(
      failuresOf((world) => world.end('vgg-w1-a1', 137, { reason: 'OOMKilled' })),
      [['vgg-w1-a1', 3]],
    );
    assert.deepEqual(
      failuresOf((world) => world.remove('vgg-w1-a1')),
      [['vgg-w1-a1', 3]],
    );
  });
});
