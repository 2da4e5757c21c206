import assert from 'node:assert/strict';
import { isObsolete } from './obsolete.ts';
import { SimulatedCluster } from './testing/simulated-cluster.ts';

describe('isObsolete', () => {
  const update = (metadata: object) => (cluster: SimulatedCluster) =>
    cluster.jobs.put({ ...cluster.job, metadata: { ...cluster.job!.metadata, resourceVersion: 'new', ...metadata } });
  const cases: [string, boolean, (cluster: SimulatedCluster) => unknown][] = [
    ['a status update', false, update({})],
    ['a suspend', true, (cluster) => cluster.edit({ suspend: true })],
    ['a deletion', true, (cluster) => cluster.jobs.remove(cluster.job!)],
    ['a foreground deletion', true, update({ deletionTimestamp: '2026-01-01T00:00:00Z' })],
    ['the job was recreated', true, update({ uid: 'job-2' })],
    ['the pod reached the cache', true, (cluster) => cluster.reconcile()],
  ];
  for (const [what, expected, change] of cases) {
    it(`is ${expected} for a pod creation after ${what}`, () => {
      const cluster = new SimulatedCluster();
      cluster.reconcileOnce();
      const job = cluster.job!;
      const action = cluster.plan()!.actions.find(({ kind }) => kind === 'createPod')!;
      change(cluster);
      assert.equal(isObsolete(action, job, cluster), expected);
    });
  }
});
