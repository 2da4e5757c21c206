import assert from 'node:assert/strict';
import { configVariable } from '@hayate/crds/worker-config.ts';
import * as fc from 'fast-check';
import { conditionOf } from './conditions.ts';
import { jobMetrics } from './metrics.ts';
import { runningCluster, SimulatedCluster, specOf } from './testing/simulated-cluster.ts';
import { SimulatedKueue } from './testing/simulated-kueue.ts';

/* test/conformance/dependencies.test.ts checks that the jobs wake each other. */

const dependingOn = (...names: string[]) => ({ dependsOn: names.map((name) => ({ name })) });
const waitingFor = (names: string[], spec = {}) => new SimulatedCluster(specOf({ ...dependingOn(...names), ...spec }));
const messageOf = ({ status }: SimulatedCluster) => conditionOf(status, 'Running')?.message ?? '';

let version = 0;

/** Creates or replaces another job, whose conditions of `types` are true, and reconciles the simulated job. */
function put(cluster: SimulatedCluster, name: string, types: string[], { spec = {}, metadata = {}, status = {} } = {}) {
  cluster.jobs.put({
    metadata: { name, namespace: 'n', uid: `${name}-1`, resourceVersion: `other-${++version}`, ...metadata },
    spec: specOf(spec),
    status: { conditions: types.map((type) => ({ type, status: 'True' })), ...status },
  });
  cluster.reconcile();
}

function remove(cluster: SimulatedCluster, name: string): void {
  cluster.jobs.remove(cluster.jobs.get(`n/${name}`)!);
  cluster.reconcile();
}

describe('a job with dependsOn', () => {
  it('writes only its status until all of its dependencies have succeeded', () => {
    const cluster = waitingFor(['a', 'b'], { scheduling: { queueName: 'gpus' } });
    const kueue = (cluster.kueue = new SimulatedKueue());
    put(cluster, 'a', ['Running']);
    assert.equal(cluster.condition('DependenciesMet'), 'False DependencyNotFound');
    assert.match(messageOf(cluster), /^waiting for job b, not found in namespace n; apply/);
    put(cluster, 'b', []);
    assert.equal(messageOf(cluster), 'waiting for job a and job b to succeed');
    put(cluster, 'a', ['Succeeded']);
    assert.deepEqual([cluster.status.phase, messageOf(cluster)], ['Waiting', 'waiting for job b to succeed']);
    assert.equal(cluster.condition('Reconciling'), 'True DependencyPending');
    assert.partialDeepStrictEqual(cluster.status.waiting, { for: 'Job', message: 'waiting for job b to succeed' });
    assert.deepEqual(new Set(cluster.writes), new Set(['status']));

    put(cluster, 'b', ['Succeeded']);
    assert.equal(cluster.status.phase, 'Queued');
    kueue.admit();
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a1']);
    const waits = ['DependencyNotFound', 'DependencyPending', 'DependencyPending', 'DependenciesSucceeded'];
    assert.deepEqual(cluster.events.slice(0, 4), waits);
  });

  it('fails once a dependency fails, even if it is suspended or another dependency is missing', () => {
    for (const suspend of [false, true]) {
      const cluster = waitingFor(['a', 'b'], { suspend, scheduling: { queueName: 'gpus' } });
      cluster.kueue = new SimulatedKueue();
      put(cluster, 'b', []);
      put(cluster, 'b', ['Failed']);
      assert.deepEqual([cluster.status.phase, cluster.condition('Failed')], ['Failed', 'True DependencyFailed']);
      assert.match(messageOf(cluster), /depends on job b, which failed/);
      put(cluster, 'a', ['Succeeded']);
      put(cluster, 'b', ['Succeeded'], { metadata: { uid: 'b-2' } });
      assert.deepEqual([cluster.status.phase, new Set(cluster.writes)], ['Failed', new Set(['status'])]);
    }
  });

  it('ignores a job in another namespace, and one that is being deleted', () => {
    const cluster = waitingFor(['a']);
    put(cluster, 'a', ['Succeeded'], { metadata: { namespace: 'other' } });
    for (const outcome of ['Succeeded', 'Failed'])
      put(cluster, 'a', [outcome], { metadata: { deletionTimestamp: '2026-01-01T00:00:00Z' } });
    assert.equal(cluster.condition('DependenciesMet'), 'False DependencyNotFound');
  });

  it('follows the conditions of a job that another controller manages', () => {
    const cluster = waitingFor(['a']);
    put(cluster, 'a', ['Succeeded'], { spec: { managedBy: 'example.com/other' } });
    assert.equal(cluster.status.phase, 'Starting');
  });

  it('reports a cycle until it is broken, but not one through a job that no longer waits', () => {
    const cluster = waitingFor(['a']);
    put(cluster, 'a', [], { spec: dependingOn('b') });
    put(cluster, 'b', [], { spec: dependingOn('a') });
    assert.equal(cluster.condition('DependenciesMet'), 'False DependencyPending');
    put(cluster, 'b', [], { spec: dependingOn('a', 'vgg') });
    assert.equal(cluster.condition('DependenciesMet'), 'False DependencyCycle');
    assert.match(messageOf(cluster), /cycle: vgg → a → b → vgg;/);
    put(cluster, 'b', ['DependenciesMet'], { spec: dependingOn('vgg') });
    assert.equal(cluster.condition('DependenciesMet'), 'False DependencyPending');

    const selfish = waitingFor(['vgg']);
    selfish.reconcile();
    assert.match(messageOf(selfish), /cycle: vgg → vgg;/);
  });

  it('records successes while it is suspended, and waits for the rest when it is resumed', () => {
    const cluster = waitingFor(['a', 'b'], { suspend: true });
    put(cluster, 'a', ['Succeeded']);
    remove(cluster, 'a');
    put(cluster, 'b', []);
    assert.equal(cluster.status.phase, 'Suspended');
    cluster.edit({ suspend: false });
    cluster.reconcile();
    assert.deepEqual([cluster.status.phase, messageOf(cluster)], ['Waiting', 'waiting for job b to succeed']);
    cluster.edit({ suspend: true });
    put(cluster, 'b', ['Succeeded']);
    assert.deepEqual([cluster.status.phase, cluster.podNames], ['Suspended', []]);
    remove(cluster, 'b');
    cluster.edit({ suspend: false });
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Starting');
  });

  it('tells its workers which jobs it has waited for, even if other jobs have taken their names since', () => {
    const cluster = waitingFor(['a', 'b'], { suspend: true });
    put(cluster, 'a', ['Succeeded']);
    put(cluster, 'b', ['Succeeded'], { spec: { managedBy: 'example.com/other' } });
    put(cluster, 'a', ['Running'], { metadata: { uid: 'a-2' } });
    cluster.edit({ suspend: false });
    cluster.reconcile();
    assert.equal(cluster.podNames.length, 2);
    for (const { spec } of cluster.pods.list()) {
      const { value } = spec.containers[0]!.env!.find(({ name }) => name === configVariable)!;
      assert.deepEqual(JSON.parse(value!).dependencies, [{ name: 'a', uid: 'a-1' }]);
    }
  });

  it('reports an invalid spec at once, and not only after the wait', () => {
    const cluster = waitingFor(['a'], {
      workers: { replicas: 1, template: { spec: { serviceAccountName: 'hayate-operator' } } },
    });
    put(cluster, 'a', []);
    assert.equal(cluster.condition('Accepted'), 'False Invalid');
  });

  it('does not count the wait toward its deadline, its goodput or its time in the queue', () => {
    const cluster = waitingFor(['a'], { activeDeadlineSeconds: 60 });
    const createdMs = cluster.nowMs;
    const { read } = jobMetrics.find(({ name }) => name === 'hayate_job_waiting_seconds')!;
    const waitingSeconds = () =>
      read({ status: cluster.status, createdMs, nowMs: cluster.nowMs, gpus: 0, gpuSeconds: 0 });
    const { metadata } = cluster.job!;
    const creationTimestamp = new Date(createdMs).toISOString();
    cluster.jobs.put({ ...cluster.job!, metadata: { ...metadata, creationTimestamp, resourceVersion: 'created' } });
    put(cluster, 'a', []);
    cluster.nowMs += 86_400_000;
    assert.deepEqual([cluster.reconcileOnce(), waitingSeconds()], [0, [[0]]]);
    put(cluster, 'a', ['Succeeded']);
    cluster.nowMs += 5000;
    assert.deepEqual(waitingSeconds(), [[5]]);
    for (const name of cluster.podNames) cluster.run(name);
    cluster.reconcile();
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', goodput: { queuedSeconds: 5 } });
  });

  it('keeps its pods if its status is lost after its dependency was deleted', () => {
    const cluster = waitingFor(['a']);
    put(cluster, 'a', ['Succeeded']);
    for (const name of cluster.podNames) cluster.run(name);
    cluster.jobs.put({ ...cluster.job!, metadata: { ...cluster.job!.metadata, resourceVersion: 'lost' }, status: {} });
    remove(cluster, 'a');
    assert.equal(cluster.status.phase, 'Running');
  });

  it('follows the latest job of each name, through deletions and restarts of the operator', () => {
    const change = fc.tuple(fc.constantFrom('a', 'b'), fc.constantFrom('Running', 'Succeeded', 'Failed', 'Deleted'));
    const property = fc.property(fc.array(change, { maxLength: 8 }), (changes) => {
      const cluster = waitingFor(['a', 'b']);
      const latest = { a: 'Missing', b: 'Missing' };
      let expected = 'Waiting';
      for (const [name, state] of changes) {
        cluster.restartOperator();
        if (state !== 'Deleted') {
          latest[name] = state;
          put(cluster, name, [state], { metadata: { uid: `${name}-${version}` } });
        } else if (cluster.jobs.get(`n/${name}`)) remove(cluster, name);
        else cluster.reconcile();
        if (expected === 'Waiting' && state === 'Failed') expected = 'Failed';
        if (expected === 'Waiting' && latest.a === 'Succeeded' && latest.b === 'Succeeded') expected = 'Starting';
        assert.deepEqual([cluster.status.phase, cluster.podNames.length], [expected, expected === 'Starting' ? 2 : 0]);
      }
    });
    fc.assert(property, { numRuns: 50 });
  });
});

describe('a finished job with a TTL', () => {
  function finishedBefore(dependent: Parameters<typeof put>[3]): SimulatedCluster {
    const cluster = runningCluster({ cleanup: { ttlSecondsAfterFinished: 0 } });
    put(cluster, 'next', [], dependent);
    for (const name of cluster.podNames) cluster.terminate(name, 0);
    cluster.reconcile();
    return cluster;
  }

  it('is deleted only once the jobs that wait for it have recorded its outcome', () => {
    const spec = dependingOn('vgg', 'slow');
    const recording = (uid: string) => ({ spec, status: { succeededDependencies: [{ name: 'vgg', uid }] } });
    const cluster = finishedBefore(recording('an older job'));
    assert.equal(cluster.status.phase, 'Succeeded');
    put(cluster, 'next', [], recording('job-1'));
    assert.equal(cluster.job, undefined);
  });

  it('is not kept for a job that another controller manages', () => {
    assert.equal(finishedBefore({ spec: { ...dependingOn('vgg'), managedBy: 'example.com/other' } }).job, undefined);
  });
});
