import assert from 'node:assert/strict';
import { parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import { runningWorld, SimulatedWorld, specOf } from './testing/simulated-world.ts';

const second = 1000;

describe('planJob', () => {
  it('writes the attempt first, then makes the service and one pod a rank', () => {
    const world = new SimulatedWorld();
    world.reconcile();
    assert.deepEqual(world.writes.slice(0, 4), [
      'status',
      'createService',
      'createPod vgg-w0-a1',
      'createPod vgg-w1-a1',
    ]);
    assert.equal(world.status.attempt, 1);
    assert.equal(world.status.phase, 'Starting');
    assert.deepEqual(world.status.workers, {
      desired: 2,
      created: 2,
      ready: 0,
      succeeded: 0,
      failed: 0,
      summary: '0/2',
    });
    assert.equal(world.status.selector, 'hayate.dev/job=vgg');
  });

  it('speaks of one worker as one', () => {
    const world = new SimulatedWorld(specOf({ workers: { replicas: 1 } }));
    const running = () => world.status.conditions?.find(({ type }) => type === 'Running')?.message;
    world.reconcile();
    assert.equal(running(), 'attempt 1 starts with 1 worker');
    world.end('vgg-w0-a1', 0);
    world.reconcile();
    assert.equal(running(), 'the worker finished 3 steps');
  });

  it('reports the epochs that a job has finished', () => {
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 12, epochs: 2 };
    const world = new SimulatedWorld(specOf({ workers: { replicas: 1 }, training }));
    world.reconcile();
    world.end('vgg-w0-a1', 0);
    world.reconcile();
    assert.equal(
      world.status.conditions?.find(({ type }) => type === 'Succeeded')?.message,
      'the worker finished 2 epochs',
    );
  });

  it('runs a job that asks for GPUs from the image for them, unless its template names one', () => {
    const gpu = { replicas: 1, resourceName: 'nvidia.com/gpu' };
    const template = { spec: { containers: [{ name: 'worker', image: 'mine:2' }] } };
    const images = [{ replicas: 1 }, gpu, { ...gpu, template }].map((workers) => {
      const world = new SimulatedWorld(specOf({ workers }));
      world.reconcile();
      return world.pod('vgg-w0-a1').spec.containers[0]?.image;
    });
    assert.deepEqual(images, ['w:1', 'w-gpu:1', 'mine:2']);
  });

  it('tells every rank the same peers and its own number', () => {
    const world = new SimulatedWorld();
    world.reconcile();
    const configs = world.podNames.map((name) => {
      const parsed = parseWorkerConfig(world.pod(name).spec.containers[0]?.env?.at(-1)?.value);
      assert.ok(parsed.ok, parsed.ok ? '' : parsed.problems.join());
      return parsed.config;
    });
    assert.deepEqual(
      configs.map((c) => c.rank),
      [0, 1],
    );
    assert.deepEqual(configs[1]?.peers, ['vgg-w0.vgg.n.svc:29600', 'vgg-w1.vgg.n.svc:29600']);
    assert.deepEqual(configs[1]?.job, { uid: 'job-1', namespace: 'n', name: 'vgg', attempt: 1 });
  });

  it('is Running when all are ready, and Succeeded only when all have finished', () => {
    const world = new SimulatedWorld();
    world.reconcile();
    world.run('vgg-w0-a1');
    world.reconcile();
    assert.equal(world.status.phase, 'Starting');
    world.run('vgg-w1-a1');
    world.reconcile();
    assert.equal(world.status.phase, 'Running');
    world.end('vgg-w0-a1', 0);
    world.reconcile();
    assert.equal(world.status.phase, 'Running');
    world.end('vgg-w1-a1', 0);
    world.reconcile();
    assert.equal(world.condition('Succeeded'), 'True AllWorkersSucceeded');
    assert.equal(world.condition('Running'), 'False Succeeded');
    assert.deepEqual(world.events, ['Started', 'Running', 'Succeeded']);
    assert.notEqual(world.status.completionTime, undefined);
  });

  it('plans nothing for an unchanged world', () => {
    const world = runningWorld();
    const writes = world.writes.length;
    world.nowMs += 3600 * second;
    assert.equal(world.pass(), 0);
    assert.equal(world.writes.length, writes);
  });

  it('never runs a finished job again, whatever becomes of its pods', () => {
    const world = runningWorld();
    for (const name of world.podNames) world.end(name, 0);
    world.reconcile();
    for (const name of world.podNames) world.remove(name);
    world.edit({ suspend: true });
    world.reconcile();
    assert.equal(world.status.phase, 'Succeeded');
    assert.deepEqual(world.podNames, []);
  });

  it('looks for the result, even when no restart is allowed, of workers that may have finished before their pods went', () => {
    for (const gone of [['vgg-w0-a1'], ['vgg-w0-a1', 'vgg-w1-a1']]) {
      const world = runningWorld({ failurePolicy: { maxRestarts: 0 } });
      for (const name of world.podNames) world.end(name, 0);
      for (const name of gone) world.remove(name);
      world.reconcile();
      assert.deepEqual(world.status.restarts, { counted: 0, uncounted: 1, nextTime: '2026-01-01T00:00:05.000Z' });
      world.nowMs += 5 * second;
      world.reconcile();
      assert.deepEqual(world.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
    }
  });

  it('makes a missing worker again while the group was never complete', () => {
    const world = new SimulatedWorld();
    world.pass();
    world.pass(2);
    assert.deepEqual(world.podNames, ['vgg-w0-a1']);
    world.remove('vgg-w0-a1');
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a1', 'vgg-w1-a1']);
    assert.equal(world.status.restarts?.counted, 0);
  });

  it('says which volumes a worker waits for, once they take long', () => {
    const program = { module: 'main.ts', configMap: { name: 'moons' } };
    const world = new SimulatedWorld(specOf({ training: { program, globalBatchSize: 2, steps: 1 } }));
    world.reconcile();
    const lastTransitionTime = new Date(world.nowMs).toISOString();
    const conditions = [
      { type: 'PodScheduled', status: 'True', lastTransitionTime },
      { type: 'PodReadyToStartContainers', status: 'False', lastTransitionTime },
    ];
    const containerStatuses = [{ name: 'worker', state: { waiting: { reason: 'ContainerCreating' } } }];
    world.change('vgg-w0-a1', { phase: 'Pending', conditions, containerStatuses });
    world.reconcile();
    const running = () => world.status.conditions?.find((c) => c.type === 'Running');
    assert.equal(running()?.reason, 'Starting');
    assert.equal(world.plan()?.requeueAfterMs, 10 * second);
    world.nowMs += 10 * second;
    world.reconcile();
    assert.equal(running()?.reason, 'Waiting');
    assert.match(running()?.message ?? '', /vgg-w0-a1 waits: its volumes are not mounted yet; .*: ConfigMap moons \(/);
  });

  it('counts a start that takes too long as a failure and names who was late', () => {
    const world = new SimulatedWorld(specOf({ limits: { startupSeconds: 30 } }));
    world.reconcile();
    world.run('vgg-w0-a1');
    world.change('vgg-w1-a1', {
      phase: 'Pending',
      containerStatuses: [{ name: 'worker', state: { waiting: { reason: 'ErrImagePull' } } }],
    });
    world.reconcile();
    assert.match(
      world.status.conditions?.find((c) => c.type === 'Running')?.message ?? '',
      /vgg-w1-a1 waits: ImagePullBackOff: check that the image \S+ exists/,
    );
    assert.equal(world.plan()?.requeueAfterMs, 30 * second);
    world.nowMs += 30 * second;
    world.reconcile();
    assert.deepEqual(
      world.status.failures?.map((f) => [f.class, f.pod]),
      [['startupTimeout', 'vgg-w1-a1']],
    );
    assert.equal(world.status.restarts?.counted, 1);
  });

  it('deletes a pod of an older attempt before it makes new ones', () => {
    const world = new SimulatedWorld();
    world.reconcile();
    const stale = { ...world.pod('vgg-w0-a1'), status: { phase: 'Running' } };
    for (const name of ['vgg-w0-a1', 'vgg-w1-a1']) world.end(name, 137);
    world.reconcile();
    world.pods.put({ ...stale, metadata: { ...stale.metadata, resourceVersion: '99999' } });
    world.nowMs += 5 * second;
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a1']);
    assert.notEqual(world.pod('vgg-w0-a1').metadata.deletionTimestamp, undefined);
    world.remove('vgg-w0-a1');
    world.reconcile();
    assert.deepEqual(world.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
  });

  it('never takes a smaller attempt than its pods carry, even from a status somebody wiped', () => {
    const world = runningWorld();
    world.jobs.put({
      ...world.job!,
      metadata: { ...world.job!.metadata, resourceVersion: 'wiped' },
      status: { attempt: -7 },
    });
    world.reconcile();
    assert.equal(world.status.attempt, 1);
    assert.equal(world.status.phase, 'Running');
  });

  it('does not train a finished job again after a rollback from a release with other conditions', () => {
    const world = runningWorld({ cleanup: { pods: 'All' } });
    for (const name of world.podNames) world.end(name, 0);
    world.reconcile();
    const [first, ...others] = world.status.conditions ?? [];
    const conditions = [{ ...first!, type: 'OfALaterRelease' }, first!, ...others];
    const metadata = { ...world.job!.metadata, resourceVersion: 'rollback' };
    world.jobs.put({ ...world.job!, metadata, status: { ...world.status, conditions } });
    assert.equal(world.pass(), 0);
    assert.equal(world.status.phase, 'Succeeded');
  });

  it('ignores pods of a deleted job of the same name', () => {
    const world = new SimulatedWorld();
    world.reconcile();
    const other = world.pod('vgg-w0-a1');
    const owner = { ...other.metadata.ownerReferences![0]!, uid: 'job-0' };
    const metadata = { ...other.metadata, name: 'vgg-w0-a9', uid: 'x', ownerReferences: [owner] };
    world.pods.put({ ...other, metadata });
    assert.equal(world.pass(), 0);
  });

  it('repairs the service that names the workers', () => {
    const world = runningWorld();
    world.services.remove(world.services.list()[0]!);
    world.reconcile();
    const service = world.services.list()[0]!;
    assert.equal(service.spec.publishNotReadyAddresses, true);
    const broken = { ...service.spec, publishNotReadyAddresses: false };
    world.services.put({ ...service, metadata: { ...service.metadata, resourceVersion: 'x' }, spec: broken });
    assert.deepEqual(
      world.plan()?.actions.map((action) => action.kind),
      ['patchService'],
    );
  });

  it('leaves everything alone while the job is being deleted', () => {
    const world = runningWorld();
    world.end('vgg-w0-a1', 137);
    const job = world.job!;
    const metadata = { ...job.metadata, resourceVersion: 'x', deletionTimestamp: '2026-01-01T00:00:00Z' };
    world.jobs.put({ ...job, metadata });
    assert.equal(world.pass(), 0);
  });

  it('names all problems of an invalid spec, makes nothing, and goes on when it is corrected', () => {
    const world = new SimulatedWorld({ workers: { replicas: 0 }, training: { globalBatchSize: 4, steps: -1 } });
    world.reconcile();
    assert.equal(world.condition('Accepted'), 'False Invalid');
    const message = world.status.conditions?.[0]?.message ?? '';
    for (const field of ['spec.workers.replicas', 'spec.training.steps', 'spec.training.program']) {
      assert.ok(message.includes(field), `${field} in: ${message}`);
    }
    assert.deepEqual(world.writes, ['status']);
    world.edit(specOf());
    world.reconcile();
    assert.equal(world.condition('Accepted'), 'True Valid');
    assert.equal(world.podNames.length, 2);
  });
});
