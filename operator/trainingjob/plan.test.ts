import assert from 'node:assert/strict';
import { configVariable, parseWorkerConfig } from '@hayate/crds/worker-config.ts';
import { planJob } from './plan.ts';
import { runningCluster, SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

const second = 1000;

describe('planJob', () => {
  it('persists the attempt before it creates the service and the pods', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    assert.deepEqual(cluster.writes.slice(0, 5), [
      'status',
      'createService',
      'createNetworkPolicy',
      'createPod vgg-w0-a1',
      'createPod vgg-w1-a1',
    ]);
    assert.equal(cluster.status.attempt, 1);
    assert.equal(cluster.status.phase, 'Starting');
    assert.deepEqual(cluster.status.workers, {
      desired: 2,
      created: 2,
      ready: 0,
      succeeded: 0,
      failed: 0,
      summary: '0/2',
    });
    assert.equal(cluster.status.selector, 'hayate.dev/job=vgg');
  });

  it('tells the workers if all pods share one volume', () => {
    const sharesStorage = (hasSharedVolume: boolean) => {
      const cluster = new SimulatedCluster();
      cluster.reconcileOnce();
      const { actions } = planJob(cluster.observe()!, { workerImage: 'worker', hasSharedVolume });
      const [pod] = actions.flatMap((action) => (action.kind === 'createPod' ? action.pod : []));
      const parsed = parseWorkerConfig(
        pod?.spec.containers[0]?.env?.find(({ name }) => name === configVariable)?.value,
      );
      return parsed.ok && parsed.config.pod?.hasSharedStorage;
    };
    assert.deepEqual([sharesStorage(false), sharesStorage(true)], [false, true]);
  });

  it('uses the singular for one worker', () => {
    const cluster = new SimulatedCluster(specOf({ workers: { replicas: 1 } }));
    const running = () => cluster.status.conditions?.find(({ type }) => type === 'Running')?.message;
    cluster.reconcile();
    assert.equal(running(), 'attempt 1 starts with 1 worker');
    cluster.terminate('vgg-w0-a1', 0);
    cluster.reconcile();
    assert.equal(running(), 'the worker finished 3 steps');
  });

  it('reports the epochs that a job has finished', () => {
    const training = { program: { builtin: 'mnist' }, globalBatchSize: 12, epochs: 2 };
    const cluster = new SimulatedCluster(specOf({ workers: { replicas: 1 }, training }));
    cluster.reconcile();
    cluster.terminate('vgg-w0-a1', 0);
    cluster.reconcile();
    assert.equal(
      cluster.status.conditions?.find(({ type }) => type === 'Succeeded')?.message,
      'the worker finished 2 epochs',
    );
  });

  it('uses the GPU image for GPU jobs unless the template sets an image', () => {
    const gpu = { replicas: 1, resourceName: 'nvidia.com/gpu' };
    const template = { spec: { containers: [{ name: 'worker', image: 'mine:2' }] } };
    const images = [{ replicas: 1 }, gpu, { ...gpu, template }].map((workers) => {
      const cluster = new SimulatedCluster(specOf({ workers }));
      cluster.reconcile();
      return cluster.pod('vgg-w0-a1').spec.containers[0]?.image;
    });
    assert.deepEqual(images, ['w:1', 'w-gpu:1', 'mine:2']);
  });

  it('runs a worker with a resource claim on the GPU, without adding an extended resource', () => {
    const resourceClaims = [{ name: 'gpu', resourceClaimTemplateName: 'one-gpu' }];
    const resources = { claims: [{ name: 'gpu', request: 'gpu' }] };
    const template = { spec: { resourceClaims, containers: [{ name: 'worker', resources }] } };
    const cluster = new SimulatedCluster(specOf({ workers: { replicas: 2, template } }));
    cluster.reconcile();
    const { spec } = cluster.pod('vgg-w1-a1');
    const [worker] = spec.containers;
    assert.deepEqual([spec.resourceClaims, worker?.resources, worker?.image], [resourceClaims, resources, 'w-gpu:1']);
    const parsed = parseWorkerConfig(worker?.env?.find(({ name }) => name === configVariable)?.value);
    assert.equal(parsed.ok && parsed.config.device, 'gpu');
  });

  it('gives every worker the same peers and a distinct rank', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    const configs = cluster.podNames.map((name) => {
      const parsed = parseWorkerConfig(
        cluster.pod(name).spec.containers[0]?.env?.find(({ name }) => name === 'HAYATE_CONFIG')?.value,
      );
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

  it('lets rank 0 finish its export after an autoscaler has removed the nodes of the other workers', () => {
    for (const [exitCode, phase] of [
      [0, 'Succeeded'],
      [137, 'Restarting'],
    ] as const) {
      const cluster = runningCluster({ workers: { replicas: 3 } });
      cluster.terminate('vgg-w1-a1', 0);
      cluster.reconcile();
      for (const name of ['vgg-w1-a1', 'vgg-w2-a1']) {
        cluster.remove(name);
        cluster.reconcile();
        assert.deepEqual([cluster.status.phase, cluster.status.failures], ['Running', undefined]);
      }
      assert.deepEqual([cluster.podNames, cluster.status.workers?.succeeded], [['vgg-w0-a1'], 2]);
      cluster.terminate('vgg-w0-a1', exitCode);
      cluster.reconcile();
      assert.deepEqual([cluster.status.phase, cluster.podNames.length], [phase, exitCode === 0 ? 1 : 3]);
    }
  });

  it('is Running when all are ready, and Succeeded only when all have finished', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    cluster.run('vgg-w0-a1');
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Starting');
    cluster.run('vgg-w1-a1');
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Running');
    cluster.terminate('vgg-w0-a1', 0);
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Running');
    cluster.terminate('vgg-w1-a1', 0);
    cluster.reconcile();
    assert.equal(cluster.condition('Succeeded'), 'True AllWorkersSucceeded');
    assert.equal(cluster.condition('Running'), 'False Succeeded');
    assert.deepEqual(cluster.events, ['Started', 'Running', 'Succeeded']);
    assert.notEqual(cluster.status.completionTime, undefined);
  });

  it('plans nothing if nothing has changed', () => {
    const cluster = runningCluster();
    const writes = cluster.writes.length;
    cluster.nowMs += 3600 * second;
    assert.equal(cluster.reconcileOnce(), 0);
    assert.equal(cluster.writes.length, writes);
  });

  it('never reruns a finished job, even if its pods are deleted', () => {
    const cluster = runningCluster();
    for (const name of cluster.podNames) cluster.terminate(name, 0);
    cluster.reconcile();
    for (const name of cluster.podNames) cluster.remove(name);
    cluster.edit({ suspend: true });
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Succeeded');
    assert.deepEqual(cluster.podNames, []);
  });

  it('restarts to recover the result of deleted workers that may have finished, even if maxRestarts is 0', () => {
    for (const gone of [['vgg-w0-a1'], ['vgg-w0-a1', 'vgg-w1-a1']]) {
      const cluster = runningCluster({ failurePolicy: { maxRestarts: 0 } });
      for (const name of cluster.podNames) cluster.terminate(name, 0);
      for (const name of gone) cluster.remove(name);
      cluster.reconcile();
      assert.deepEqual(cluster.status.restarts, { counted: 0, uncounted: 1 });
      assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
    }
  });

  it('recreates a missing pod if the group has never been complete', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcileOnce();
    cluster.reconcileOnce(3);
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1']);
    cluster.remove('vgg-w0-a1');
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a1']);
    assert.equal(cluster.status.restarts?.counted, 0);
  });

  it('reports volumes that are slow to mount', () => {
    const program = { module: 'main.ts', configMap: { name: 'moons' } };
    const cluster = new SimulatedCluster(specOf({ training: { program, globalBatchSize: 2, steps: 1 } }));
    cluster.reconcile();
    const lastTransitionTime = new Date(cluster.nowMs).toISOString();
    const conditions = [
      { type: 'PodScheduled', status: 'True', lastTransitionTime },
      { type: 'PodReadyToStartContainers', status: 'False', lastTransitionTime },
    ];
    const containerStatuses = [{ name: 'worker', state: { waiting: { reason: 'ContainerCreating' } } }];
    cluster.change('vgg-w0-a1', { phase: 'Pending', conditions, containerStatuses });
    cluster.reconcile();
    const running = () => cluster.status.conditions?.find((c) => c.type === 'Running');
    assert.equal(running()?.reason, 'Starting');
    assert.equal(cluster.plan()?.requeueAfterMs, 10 * second);
    cluster.nowMs += 10 * second;
    cluster.reconcile();
    assert.equal(running()?.reason, 'Waiting');
    assert.match(
      running()?.message ?? '',
      /vgg-w0-a1 is waiting: the kubelet has not started it .*; kubectl describe pod vgg-w0-a1 shows why$/,
    );
  });

  it('counts a startup timeout as a failure and names the unready worker', () => {
    const cluster = new SimulatedCluster(specOf({ limits: { startupSeconds: 30 } }));
    cluster.reconcile();
    cluster.run('vgg-w0-a1');
    cluster.change('vgg-w1-a1', {
      phase: 'Pending',
      containerStatuses: [{ name: 'worker', state: { waiting: { reason: 'ErrImagePull' } } }],
    });
    cluster.reconcile();
    assert.match(
      cluster.status.conditions?.find((c) => c.type === 'Running')?.message ?? '',
      /vgg-w1-a1 is waiting: ImagePullBackOff: check that the image \S+ exists/,
    );
    assert.equal(cluster.plan()?.requeueAfterMs, 30 * second);
    cluster.nowMs += 30 * second;
    cluster.reconcile();
    assert.deepEqual(
      cluster.status.failures?.map((f) => [f.class, f.pod]),
      [['startupTimeout', 'vgg-w1-a1']],
    );
    assert.equal(cluster.status.restarts?.counted, 1);
  });

  it('deletes pods of an older attempt before creating new ones', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    const stale = { ...cluster.pod('vgg-w0-a1'), status: { phase: 'Running' } };
    for (const name of ['vgg-w0-a1', 'vgg-w1-a1']) cluster.terminate(name, 137);
    while (cluster.status.attempt === 1) cluster.reconcileOnce();
    cluster.pods.put({ ...stale, metadata: { ...stale.metadata, resourceVersion: '99999' } });
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1']);
    assert.notEqual(cluster.pod('vgg-w0-a1').metadata.deletionTimestamp, undefined);
    cluster.remove('vgg-w0-a1');
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
  });

  it('recovers the attempt number from its pods if the status is corrupted', () => {
    const cluster = runningCluster();
    cluster.jobs.put({
      ...cluster.job!,
      metadata: { ...cluster.job!.metadata, resourceVersion: 'wiped' },
      status: { attempt: -7 },
    });
    cluster.reconcile();
    assert.equal(cluster.status.attempt, 1);
    assert.equal(cluster.status.phase, 'Running');
  });

  it('does not train a finished job again after a rollback from a release with other conditions', () => {
    const cluster = runningCluster({ cleanup: { pods: 'All' } });
    for (const name of cluster.podNames) cluster.terminate(name, 0);
    cluster.reconcile();
    const [first, ...others] = cluster.status.conditions ?? [];
    const conditions = [{ ...first!, type: 'OfALaterRelease' }, first!, ...others];
    const metadata = { ...cluster.job!.metadata, resourceVersion: 'rollback' };
    cluster.jobs.put({ ...cluster.job!, metadata, status: { ...cluster.status, conditions } });
    assert.equal(cluster.reconcileOnce(), 0);
    assert.equal(cluster.status.phase, 'Succeeded');
  });

  it('ignores pods of a deleted job of the same name', () => {
    const cluster = new SimulatedCluster();
    cluster.reconcile();
    const other = cluster.pod('vgg-w0-a1');
    const owner = { ...other.metadata.ownerReferences![0]!, uid: 'job-0' };
    const metadata = { ...other.metadata, name: 'vgg-w0-a9', uid: 'x', ownerReferences: [owner] };
    cluster.pods.put({ ...other, metadata });
    assert.equal(cluster.reconcileOnce(), 0);
  });

  it('repairs the headless service', () => {
    const cluster = runningCluster();
    cluster.services.remove(cluster.services.list()[0]!);
    cluster.reconcile();
    const service = cluster.services.list()[0]!;
    assert.equal(service.spec.publishNotReadyAddresses, true);
    const broken = { ...service.spec, publishNotReadyAddresses: false };
    cluster.services.put({ ...service, metadata: { ...service.metadata, resourceVersion: 'x' }, spec: broken });
    assert.deepEqual(
      cluster.plan()?.actions.map((action) => action.kind),
      ['patchService'],
    );
  });

  it('does nothing while the job is being deleted', () => {
    const cluster = runningCluster();
    cluster.terminate('vgg-w0-a1', 137);
    const job = cluster.job!;
    const metadata = { ...job.metadata, resourceVersion: 'x', deletionTimestamp: '2026-01-01T00:00:00Z' };
    cluster.jobs.put({ ...job, metadata });
    assert.equal(cluster.reconcileOnce(), 0);
  });

  it('reports all problems of an invalid spec, creates nothing, and starts once it is fixed', () => {
    const cluster = new SimulatedCluster({ workers: { replicas: 0 }, training: { globalBatchSize: 4, steps: -1 } });
    cluster.reconcile();
    assert.equal(cluster.condition('Accepted'), 'False Invalid');
    const message = cluster.status.conditions?.[0]?.message ?? '';
    for (const field of ['spec.workers.replicas', 'spec.training.steps', 'spec.training.program']) {
      assert.ok(message.includes(field), `${field} in: ${message}`);
    }
    assert.deepEqual(cluster.writes, ['status']);
    cluster.edit(specOf());
    cluster.reconcile();
    assert.equal(cluster.condition('Accepted'), 'True Valid');
    assert.equal(cluster.podNames.length, 2);
  });
});
