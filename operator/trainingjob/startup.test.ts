import assert from 'node:assert/strict';
import type { Pod } from '../kube/core.ts';
import { SimulatedCluster } from './testing/simulated-cluster.ts';

const second = 1000;

/** A job whose second worker is scheduled but waiting with `reason`. */
function stuckCluster(reason: string, statuses: 'containerStatuses' | 'initContainerStatuses' = 'containerStatuses') {
  const cluster = new SimulatedCluster();
  cluster.reconcile();
  for (const name of cluster.podNames) cluster.schedule(name);
  const status: Pod['status'] = {
    [statuses]: [{ name: 'worker', state: { waiting: { reason, message: 'no such thing' } } }],
  };
  cluster.change('vgg-w1-a1', status);
  return cluster;
}

describe('a worker that is stuck at startup', () => {
  it('fails a job that has never trained, after limits.startupSeconds', () => {
    for (const reason of ['ImagePullBackOff', 'CreateContainerConfigError']) {
      for (const statuses of ['containerStatuses', 'initContainerStatuses'] as const) {
        const cluster = stuckCluster(reason, statuses);
        cluster.run('vgg-w0-a1', false);
        cluster.nowMs += 899 * second;
        cluster.reconcile();
        assert.equal(cluster.status.phase, 'Starting');
        cluster.nowMs += second;
        cluster.reconcile();
        assert.equal(cluster.condition('Failed'), 'True Configuration');
        const [failure] = cluster.status.failures ?? [];
        assert.equal(failure?.rank, 1);
        assert.match(failure?.message ?? '', new RegExp(`\\(900 s\\): ${reason}: `));
        const kept = cluster.podNames.filter((name) => cluster.pod(name).metadata.deletionTimestamp === undefined);
        assert.deepEqual(kept, []);
      }
    }
  });

  it('waits for the registry if the job has trained before, and then gets the full time to start', () => {
    const cluster = stuckCluster('ImagePullBackOff');
    const progress = { step: 1, totalSteps: 3, time: new Date(cluster.nowMs).toISOString() };
    const metadata = { ...cluster.job!.metadata, resourceVersion: '99999' };
    cluster.jobs.put({ ...cluster.job!, metadata, status: { ...cluster.status, progress } });
    cluster.nowMs += 900 * second;
    cluster.reconcile();
    assert.partialDeepStrictEqual(cluster.status, { attempt: 1, waiting: { for: 'Registry' } });
    for (const name of cluster.podNames) cluster.run(name, false);
    cluster.reconcile();
    cluster.nowMs += 899 * second;
    cluster.reconcile();
    assert.equal(cluster.status.waiting?.for, 'Workers');
    cluster.nowMs += second;
    cluster.reconcile();
    assert.equal(cluster.status.failures?.[0]?.reason, 'StartupTimeout');
  });

  it('is not taken for an outage of DNS, which may fail for the name of a pod that has just started', () => {
    const cluster = stuckCluster('ContainerCreating');
    const waitAfter = (seconds: number) => {
      cluster.reconcile();
      cluster.nowMs += seconds * second;
      cluster.reconcile();
      return cluster.status.waiting?.for;
    };
    cluster.run('vgg-w0-a1', false);
    cluster.testify({ pod: 'vgg-w0-a1', outage: { service: 'DNS', message: 'EAI_AGAIN' } });
    assert.equal(waitAfter(60), 'Pod');
    cluster.run('vgg-w1-a1', false);
    assert.deepEqual([waitAfter(9), waitAfter(1)], ['Workers', 'DNS']);
  });

  it('gets a NetworkPolicy hint if its container is running', () => {
    const cluster = stuckCluster('ContainerCreating');
    for (const name of cluster.podNames) cluster.run(name, false);
    cluster.reconcile();
    cluster.nowMs += 900 * second;
    cluster.reconcile();
    assert.match(cluster.status.failures?.[0]?.message ?? '', /\(900 s\): its container is running; .* NetworkPolicy/);
  });

  it('fails the job immediately if its image name is invalid', () => {
    const cluster = stuckCluster('InvalidImageName');
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), 'True Configuration');
    assert.match(cluster.status.failures?.[0]?.message ?? '', /no such thing/);
  });
});

describe('a job that tokenizes its data and downloads its weights', () => {
  it('times out only after limits.startupSeconds without progress', () => {
    const cluster = stuckCluster('ContainerCreating');
    for (const name of cluster.podNames) cluster.run(name, false);
    for (const progress of [
      { tokenizedRows: 5 },
      { tokenizedRows: 9 },
      { estimatedPlans: 3 },
      { estimatedPlans: 4 },
      { download: { bytes: 1, totalBytes: 2 } },
      ...[1, 2].map((tensors) => ({ download: { bytes: 2, totalBytes: 2 }, loading: { tensors, total: 3 } })),
    ]) {
      cluster.report = { job: { uid: 'job-1', attempt: 1 }, step: 0, totalSteps: 9, engine: 'xla', ...progress };
      cluster.reconcile();
      cluster.nowMs += 800 * second;
      cluster.reconcile();
    }
    const { preparation, progress, failures } = cluster.status;
    assert.deepEqual(
      [preparation?.downloadedBytes, preparation?.loadedTensors, progress, failures],
      [2, 2, undefined, undefined],
    );
    cluster.nowMs += 100 * second;
    cluster.reconcile();
    assert.match(cluster.status.failures?.[0]?.message ?? '', /not ready within limits.startupSeconds/);
  });
});

describe('a job whose rank 0 waits for another rank', () => {
  it('times out only after limits.startupSeconds without progress of any rank, and names the slowest', () => {
    const cluster = stuckCluster('ContainerCreating');
    for (const name of cluster.podNames) cluster.run(name, false);
    for (const advances of [1, 2, 3]) {
      const startup = { advances, slowestRank: 1, phase: 'data' };
      cluster.report = { job: { uid: 'job-1', attempt: 1 }, step: 0, totalSteps: 9, engine: 'xla', startup };
      cluster.reconcile();
      cluster.nowMs += 800 * second;
      cluster.reconcile();
      assert.partialDeepStrictEqual(cluster.status.preparation, startup);
    }
    assert.deepEqual([cluster.status.progress, cluster.status.failures], [undefined, undefined]);
    cluster.nowMs += 100 * second;
    cluster.reconcile();
    assert.match(cluster.status.failures?.[0]?.message ?? '', /\(900 s\): rank 1 is the slowest \(reading the data\)/);
  });
});

describe('a job that compiles', () => {
  /** Compiles one executable every 800 s. */
  function compiling(executables: number) {
    const cluster = stuckCluster('ContainerCreating');
    for (const name of cluster.podNames) cluster.run(name, false);
    for (let done = 0; done <= executables; done++) {
      const compilation = { done, cached: 0, total: 3, seconds: 800 * done };
      cluster.report = { job: { uid: 'job-1', attempt: 1 }, step: 0, totalSteps: 0, engine: 'xla', compilation };
      cluster.reconcile();
      cluster.nowMs += 800 * second;
      cluster.reconcile();
    }
    return cluster;
  }

  it('shows its progress, and times out only after limits.startupSeconds without any', () => {
    const cluster = compiling(2);
    assert.equal(cluster.plan()?.reportSource?.isStarting, true);
    assert.equal(cluster.condition('Running'), 'False Compiling');
    assert.deepEqual([cluster.status.preparation?.compiledExecutables, cluster.status.progress], [2, undefined]);
    cluster.nowMs += 100 * second;
    cluster.reconcile();
    assert.match(cluster.status.failures?.[0]?.message ?? '', /compilation stalled at 2\/3 executables/);
  });

  it('keeps its deadline if the operator restarts', () => {
    const cluster = compiling(3);
    cluster.report = undefined;
    cluster.reconcile();
    assert.equal(cluster.condition('Running'), 'False Starting');
    for (const name of cluster.podNames) cluster.run(name);
    cluster.reconcile();
    const { phase, attempt, preparation } = cluster.status;
    assert.deepEqual([phase, attempt, preparation], ['Running', 1, undefined]);
  });
});
