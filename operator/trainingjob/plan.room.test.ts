import assert from 'node:assert/strict';
import { ApiError } from '../kube/errors.ts';
import { afterRefusal } from './refusal.ts';
import { nextTryMs } from './startup.ts';
import { runningWorld, SimulatedWorld, specOf } from './testing/simulated-world.ts';

const second = 1000;
const noRoom = { reason: 'Unschedulable', message: '0/4 nodes are available: 4 Insufficient nvidia.com/gpu.' } as const;
const messageOf = (world: SimulatedWorld, type: string) =>
  world.status.conditions?.find((condition) => condition.type === type)?.message ?? '';

describe('planJob: room for workers', () => {
  const startedWorld = () => {
    const world = new SimulatedWorld(
      specOf({ limits: { startupSeconds: 30 }, failurePolicy: { maxRestarts: 0, forceDeleteAfterSeconds: 120 } }),
    );
    world.reconcile();
    return world;
  };

  it('waits for nodes or a queue as long as it takes, and says what the pods wait for', () => {
    const world = startedWorld();
    for (const name of world.podNames) world.schedule(name, noRoom);
    world.reconcile();
    assert.match(messageOf(world, 'Running'), /vgg-w0-a1 waits: Unschedulable: .*Insufficient nvidia.com\/gpu/);
    world.nowMs += 86_400 * second;
    world.reconcile();
    const gated = 'Scheduling is blocked due to non-empty scheduling gates';
    for (const name of world.podNames) world.schedule(name, { reason: 'SchedulingGated', message: gated });
    world.reconcile();
    assert.match(messageOf(world, 'Running'), /SchedulingGated: .* gates; a queue .* kubectl describe workloads/);
    assert.equal(world.status.phase, 'Starting');
    assert.equal(world.status.attempt, 1);
  });

  it('counts the time to start from the moment the last worker has a node', () => {
    const world = startedWorld();
    world.schedule('vgg-w0-a1');
    world.nowMs += 29 * second;
    world.schedule('vgg-w1-a1');
    world.reconcile();
    assert.equal(world.plan()?.requeueAfterMs, 30 * second);
    world.nowMs += 29 * second;
    world.reconcile();
    assert.equal(world.status.phase, 'Starting');
    world.nowMs += second;
    world.reconcile();
    assert.equal(world.status.failures?.[0]?.class, 'startupTimeout');
  });

  it('gives the nodes of a partly scheduled group back and tries again later, without counting a restart', () => {
    const world = startedWorld();
    world.schedule('vgg-w0-a1');
    world.schedule('vgg-w1-a1', noRoom);
    world.reconcile();
    world.nowMs += 30 * second;
    world.reconcile();
    assert.equal(world.condition('Restarting'), 'True PartlyScheduled');
    assert.match(messageOf(world, 'Restarting'), /only 1 of 2 workers had a node/);
    assert.deepEqual(world.podNames, []);
    world.nowMs += 30 * second;
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
    assert.deepEqual(world.status.restarts, { counted: 0, uncounted: 1 });
  });

  it('lets two jobs that gave their nodes back come again at different times', () => {
    const job = startedWorld().observe()!.job!;
    const times = ['job-2', 'job-3'].map((uid) => nextTryMs({ ...job, uid }, 1));
    assert.notEqual(times[0], times[1]);
  });

  for (const reason of ['PreemptionByScheduler', 'EvictionByEvictionAPI', 'DeletionByTaintManager']) {
    it(`starts again after ${reason} even when no restart is allowed`, () => {
      const world = runningWorld({ failurePolicy: { maxRestarts: 0 } });
      world.end('vgg-w0-a1', 10);
      world.evict('vgg-w1-a1', reason);
      world.reconcile();
      assert.deepEqual(
        world.status.failures?.map((failure) => [failure.class, failure.rank, failure.reason]),
        [['evicted', 1, reason]],
      );
      assert.equal(world.status.restarts?.counted, 0);
      assert.equal(world.status.restarts?.uncounted, 1);
      assert.equal(world.status.phase, 'Restarting');
    });
  }

  it('starts again after Kueue took its quota even when no restart is allowed', () => {
    const world = runningWorld({ failurePolicy: { maxRestarts: 0 } });
    for (const name of world.podNames) world.evict(name, 'WorkloadEvicted', 'TerminationTarget');
    world.end('vgg-w0-a1', 143);
    world.reconcile();
    assert.equal(world.condition('Restarting'), 'True Evicted');
    assert.deepEqual([world.status.restarts?.counted, world.status.restarts?.uncounted], [0, 1]);
  });

  it('waits as long as it takes for room on the volume for checkpoints', () => {
    const world = runningWorld({ failurePolicy: { maxRestarts: 0 } });
    world.end('vgg-w0-a1', 19, {
      message: JSON.stringify({ class: 'noRoom', reason: 'DiskFull', rank: 0, message: 'no room' }),
    });
    world.reconcile();
    assert.equal(world.condition('Restarting'), 'True NoRoom');
    assert.match(messageOf(world, 'Restarting'), /DiskFull: no room$/);
    assert.deepEqual([world.status.restarts?.counted, world.status.restarts?.uncounted], [0, 1]);
  });

  it('counts no restart when the others end before the worker that its kubelet evicts', () => {
    const world = runningWorld({ failurePolicy: { maxRestarts: 0 } });
    const conditions = [{ type: 'DisruptionTarget', status: 'True', reason: 'TerminationByKubelet' }];
    world.change('vgg-w1-a1', { conditions });
    world.end('vgg-w0-a1', 143);
    world.pass();
    assert.equal(world.status.phase, 'Restarting');
    assert.deepEqual(
      world.status.failures?.map((failure) => [failure.class, failure.rank]),
      [['evicted', 1]],
    );
  });

  it('lets a program that threw in an evicted pod fail the job', () => {
    const world = runningWorld();
    world.evict('vgg-w1-a1', 'EvictionByEvictionAPI');
    world.end('vgg-w1-a1', 3);
    world.reconcile();
    assert.equal(world.condition('Failed'), 'True Program');
  });
});

describe('planJob: a pod whose node is lost', () => {
  const lostWorld = () => {
    const world = runningWorld();
    world.end('vgg-w0-a1', 10);
    world.reconcile();
    world.nowMs += 3 * second;
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w1-a1'], 'nobody reports its end');
    return world;
  };

  it('says what is waited for, deletes it by force after a time, and starts again', () => {
    const world = lostWorld();
    world.nowMs += second;
    world.reconcile();
    assert.match(messageOf(world, 'Running'), /vgg-w1-a1 .* should have ended by .* deleted by force at /);
    assert.equal(world.plan()?.requeueAfterMs, 119 * second);
    world.nowMs += 119 * second;
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
  });

  it('names the finalizers that keep a pod, and asks for nothing that cannot help', () => {
    const world = lostWorld();
    world.change('vgg-w1-a1', {}, { finalizers: ['example.com/audit'] });
    world.nowMs += 3600 * second;
    world.reconcile();
    assert.match(messageOf(world, 'Running'), /its finalizers example.com\/audit keep it/);
    assert.deepEqual(world.plan()?.actions, []);
  });

  it('is named by a suspended job, too, which does not claim that all workers are gone', () => {
    const world = lostWorld();
    world.edit({ suspend: true });
    world.nowMs += 90 * second;
    world.reconcile();
    assert.equal(world.status.phase, 'Suspended');
    assert.match(messageOf(world, 'Running'), /vgg-w1-a1 on node .* should have ended/);
    world.remove('vgg-w1-a1');
    world.reconcile();
    assert.match(messageOf(world, 'Running'), /all workers are deleted/);
  });

  it('is deleted by force after the end of the job, too', () => {
    const world = runningWorld({ failurePolicy: { maxRestarts: 0, forceDeleteAfterSeconds: 120 } });
    world.end('vgg-w0-a1', 10);
    world.reconcile();
    world.nowMs += 10 * second;
    world.reconcile();
    assert.equal(world.status.phase, 'Failed');
    assert.deepEqual(world.podNames, ['vgg-w0-a1', 'vgg-w1-a1']);
    world.nowMs += 200 * second;
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a1']);
  });
});

describe('afterRefusal', () => {
  const refusedWorld = () => {
    const world = new SimulatedWorld(specOf({ limits: { startupSeconds: 30 } }));
    world.pass();
    return world;
  };
  const after = (world: SimulatedWorld, error: ApiError) => afterRefusal(world.observe()!, world.plan()!, error);
  const invalid = new ApiError(422, 'Invalid', 'Pod "vgg-w1-a1" is invalid: metadata.labels: Invalid value: "a b"');

  it('fails the job when nobody has corrected an invalid pod within limits.startupSeconds', () => {
    const world = refusedWorld();
    const first = after(world, invalid);
    assert.match(first.status.conditions?.find((c) => c.type === 'Running')?.message ?? '', /Invalid value: "a b"/);
    assert.equal(first.status.phase, 'Starting');
    assert.equal(first.requeueAfterMs, 30 * second);
    world.nowMs += 30 * second;
    const last = after(world, invalid);
    assert.equal(last.status.phase, 'Failed');
    assert.deepEqual(
      last.status.failures?.map((failure) => [failure.class, failure.pod, failure.reason]),
      [['podRefused', 'vgg-w1-a1', 'Invalid']],
    );
  });

  it('names every problem of a template when the API server cannot read the pod and names only the first', () => {
    const containers = [{ name: 'worker', resources: { limits: { memory: '3Gb' } }, volumeMount: [] }];
    const world = new SimulatedWorld(specOf({ workers: { replicas: 2, template: { spec: { containers } } } }));
    world.pass();
    const words = 'Pod in version "v1" cannot be handled as a Pod: quantities must match the regular expression';
    const { status } = after(world, new ApiError(400, 'BadRequest', words));
    const message = status.conditions?.find((c) => c.type === 'Running')?.message ?? '';
    assert.match(message, /workers\.template\.spec\.containers\[0\]\.resources\.limits\.memory: Invalid value: "3Gb"/);
    assert.match(message, /workers\.template\.spec\.containers\[0\]\.volumeMount: .* did you mean volumeMounts\?/);
  });

  it('waits for a quota as long as it takes, names it, and tries again every 30 seconds', () => {
    const world = refusedWorld();
    world.nowMs += 86_400 * second;
    const message =
      'pods "vgg-w0-a1" is forbidden: exceeded quota: team, requested: pods=1, used: pods=4, limited: pods=4';
    const { status, requeueAfterMs } = after(
      world,
      new ApiError(403, 'Forbidden', `POST /api/v1/namespaces/n/pods: ${message}`),
    );
    assert.equal(requeueAfterMs, 30 * second);
    const condition = status.conditions?.find((c) => c.type === 'Running');
    assert.equal(condition?.reason, 'QuotaExceeded');
    assert.match(condition?.message ?? '', /^pods "vgg-w0-a1" is forbidden: exceeded quota: team/);
    assert.equal(status.phase, 'Starting');
  });

  const forbidden = new ApiError(403, 'Forbidden', 'pods "vgg-w0-a1" is forbidden: pods are kept for an audit');

  it('leaves a finished job as it is when its pods may not be deleted', () => {
    const world = runningWorld({ failurePolicy: { maxRestarts: 0 } });
    world.end('vgg-w1-a1', 1);
    world.pass();
    assert.equal(world.status.phase, 'Failed');
    world.nowMs += 86_400 * second;
    assert.notDeepEqual(world.plan()?.actions, []);
    assert.deepEqual(after(world, forbidden), world.plan());
  });

  it('fails no job whose old pods may not be deleted, however long that lasts, and says so', () => {
    const suspended = runningWorld();
    suspended.edit({ suspend: true });
    const restarting = runningWorld();
    restarting.end('vgg-w1-a1', 137);
    for (const [world, phase] of [
      [suspended, 'Suspended'],
      [restarting, 'Restarting'],
    ] as const) {
      world.pass();
      world.nowMs += 86_400 * second;
      assert.notDeepEqual(world.plan()?.actions, []);
      const { status } = after(world, forbidden);
      assert.equal(status.phase, phase);
      assert.match(status.conditions?.find((c) => c.type === 'Running')?.message ?? '', /kept for an audit/);
    }
  });

  it('leaves what may pass by itself to the next try', () => {
    const world = refusedWorld();
    world.nowMs += 86_400 * second;
    assert.deepEqual(after(world, new ApiError(503, '', 'unavailable')), world.plan());
  });
});
