import assert from 'node:assert/strict';
import type { OptionalCache } from '../../kube/optional-api.ts';
import { native, volcano } from '../gang/pod-groups.ts';
import type { GangScheduler } from '../gang/scheduler.ts';
import { completeRestart, SimulatedCluster, specOf } from '../testing/simulated-cluster.ts';

function clusterWith(scheduler: GangScheduler, availability: OptionalCache['availability'], spec: object = {}) {
  const cluster = new SimulatedCluster(specOf(spec));
  const api = { availability, store: cluster.podGroups };
  cluster.gangs = [{ scheduler, api }];
  cluster.reconcile();
  const groups = () => [...new Set(cluster.pods.list().map((pod) => scheduler.groupOf(pod)))];
  return { cluster, api, groups };
}

describe('a native PodGroup', () => {
  it('is created before the pods, and again if it is deleted while they wait', () => {
    const { cluster, groups } = clusterWith(native, 'served');
    const [podGroup] = cluster.podGroups.list();
    assert.partialDeepStrictEqual(podGroup, { spec: { schedulingPolicy: { gang: { minCount: 2 } } } });
    assert.deepEqual(groups(), [podGroup?.metadata.name]);
    assert.equal(cluster.writes[1], 'createPodGroup');
    cluster.podGroups.replace([]);
    cluster.reconcile();
    assert.deepEqual(cluster.podGroups.list(), [podGroup]);
  });

  it('is replaced when the job is rescaled', () => {
    const { cluster, groups } = clusterWith(native, 'served');
    cluster.edit({ workers: { replicas: 3 } });
    completeRestart(cluster);
    const podGroup = cluster.podGroups.get(`n/${groups()[0]}`);
    assert.partialDeepStrictEqual(podGroup, { spec: { schedulingPolicy: { gang: { minCount: 3 } } } });
  });

  it('is not used if the API is unavailable or the template names another scheduler', () => {
    const workers = { replicas: 2, template: { spec: { schedulerName: 'other' } } };
    assert.deepEqual(clusterWith(native, 'missing').groups(), [undefined]);
    assert.deepEqual(clusterWith(native, 'forbidden').groups(), [undefined]);
    assert.deepEqual(clusterWith(native, 'served', { workers }).groups(), [undefined]);
  });

  it('is dropped without a counted restart if the API disappears while the pods wait', () => {
    const { cluster, api, groups } = clusterWith(native, 'served');
    api.availability = 'missing';
    cluster.reconcile();
    assert.equal(cluster.condition('Restarting'), 'True GangSchedulerUnavailable');
    assert.deepEqual([groups(), cluster.status.restarts?.counted], [[undefined], 0]);
  });

  it('does not affect a running job if the API disappears', () => {
    const { cluster, api } = clusterWith(native, 'served');
    for (const name of cluster.podNames) cluster.run(name);
    cluster.reconcile();
    api.availability = 'missing';
    assert.equal(cluster.reconcileOnce(), 0);
  });
});

describe('a replacement pod', () => {
  const start = (cluster: SimulatedCluster) => {
    for (const name of cluster.podNames) cluster.run(name);
    cluster.reconcile();
  };

  for (const [name, scheduler, before] of [
    ['joins the native PodGroup', native, 'served'],
    ['joins the Volcano PodGroup', volcano, 'served'],
    ['joins no PodGroup if the API appeared after the job started', native, 'missing'],
  ] as const) {
    it(name, () => {
      const { cluster, api, groups } = clusterWith(scheduler, before);
      const expected = groups();
      start(cluster);
      api.availability = 'served';
      cluster.terminate('vgg-w1-a1', 137);
      completeRestart(cluster);
      assert.deepEqual([cluster.podNames, groups()], [['vgg-w0-a1', 'vgg-w1-a2'], expected]);
    });
  }
});

describe('Volcano', () => {
  it("is awaited, and gets the template's queue and priority", () => {
    const metadata = { annotations: { 'scheduling.volcano.sh/queue-name': 'gpus' } };
    const workers = { replicas: 2, template: { metadata, spec: { priorityClassName: 'high' } } };
    const { cluster, api, groups } = clusterWith(volcano, 'missing', { workers });
    assert.deepEqual([cluster.condition('Running'), cluster.podNames], ['False GangSchedulerUnavailable', []]);
    api.availability = 'served';
    cluster.reconcile();
    const spec = { minMember: 2, queue: 'gpus', priorityClassName: 'high' };
    assert.partialDeepStrictEqual(cluster.podGroups.get(`n/${groups()[0]}`), { spec });
    assert.equal(cluster.pod('vgg-w1-a1').spec.schedulerName, 'volcano');
  });
});
