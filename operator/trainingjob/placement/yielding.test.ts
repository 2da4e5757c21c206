import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { SharedCluster, type Tenant } from '../testing/shared-cluster.ts';

const running = ({ jobs }: SharedCluster) => jobs.map(({ status }) => status.phase === 'Running');
const podCounts = ({ jobs }: SharedCluster) => jobs.map(({ podNames }) => podNames.length);

describe('a partially placed job', () => {
  it('keeps its pods for an autoscaler if no other job waits', () => {
    const cluster = new SharedCluster([4], { gpus: 3, quota: 99 });
    cluster.advance(300);
    cluster.limits.gpus = 4;
    cluster.advance(1);
    assert.partialDeepStrictEqual(cluster.jobs[0]?.status, { phase: 'Running', attempt: 1 });
  });

  it('yields within seconds, youngest first, without counting a restart', () => {
    const cluster = new SharedCluster([4, 4, 4], { gpus: 8, quota: 99 });
    cluster.advance(6);
    assert.deepEqual(running(cluster), [true, true, false]);
    assert.equal(cluster.jobs[2]?.condition('Restarting'), 'True Yielded');
    cluster.advance(30);
    assert.deepEqual(cluster.jobs[2]?.status.restarts, { counted: 0 });
  });

  it('holds no quota while other jobs use all of it', () => {
    const cluster = new SharedCluster([4, 4, 4, 4, 4, 4], { gpus: 99, quota: 8 });
    assert.deepEqual(podCounts(cluster), [2, 2, 1, 1, 1, 1]);
    cluster.advance(30);
    assert.deepEqual(podCounts(cluster), [4, 4, 0, 0, 0, 0]);
  });

  it('fills a quota within 20 s among twenty jobs', () => {
    const cluster = new SharedCluster(Array<number>(20).fill(4), { gpus: 24, quota: 24 });
    cluster.advance(20);
    assert.equal(running(cluster).filter(Boolean).length, 6);
  });

  it('yields to a younger job if it can never fit', () => {
    const cluster = new SharedCluster([9, 6], { gpus: 8, quota: 99 });
    cluster.advance(30);
    assert.deepEqual(running(cluster), [false, true]);
  });

  it('keeps its survivors and a pending pod while a job waits that fits nowhere', () => {
    const cluster = new SharedCluster([4, { replicas: 1, pool: 'other', gpusPerWorker: 16 }], { gpus: 4, quota: 99 });
    const spot = cluster.jobs[0]!;
    cluster.advance(3);
    cluster.drain(spot, 'vgg-w1-a1');
    cluster.advance(120);
    const pods = ['vgg-w0-a1', 'vgg-w1-a2', 'vgg-w2-a1', 'vgg-w3-a1'];
    assert.deepEqual(spot.podNames, pods);
    cluster.limits.gpus = 5;
    cluster.advance(1);
    assert.deepEqual([spot.status.phase, spot.podNames], ['Running', pods]);
  });

  it('is not affected by an unrelated job', () => {
    const unrelated = fc.record({
      replicas: fc.integer({ min: 1, max: 4 }),
      isOldest: fc.boolean(),
      gpusPerWorker: fc.constantFrom(1, 2, 16),
      pool: fc.constantFrom('main', 'other'),
    });
    const sizes = fc.array(fc.integer({ min: 2, max: 4 }), { minLength: 1, maxLength: 3 });
    const amount = fc.integer({ min: 3, max: 8 });
    const limits = fc.record({ gpus: amount, quota: amount, hidesNodes: fc.boolean() });
    const property = fc.property(sizes, unrelated, limits, (sizes, other, limits) => {
      // Only the nodes reveal that a job of the same pool fits on none of them.
      fc.pre(other.pool === 'other' || (other.gpusPerWorker > 1 && !limits.hidesNodes));
      const podWrites = (tenants: (number | Tenant)[]) => {
        const cluster = new SharedCluster(tenants, limits);
        const jobs = cluster.jobs.slice(0, sizes.length);
        cluster.advance(15);
        const victim = jobs.find(({ status }) => status.phase === 'Running');
        if (victim !== undefined) cluster.drain(victim, victim.podNames[0]!);
        cluster.advance(25);
        return jobs.map(({ writes }) => writes.filter((write) => write.includes('Pod')));
      };
      assert.deepEqual(podWrites([...sizes, { ...other, namespace: 'other' }]), podWrites(sizes));
    });
    fc.assert(property, { numRuns: 25 });
  });

  it('never keeps a job that fits from finishing, despite operator crashes', () => {
    const sizes = fc.array(fc.integer({ min: 1, max: 6 }), { minLength: 2, maxLength: 5 });
    const limits = fc.record({ gpus: fc.integer({ min: 2, max: 9 }), quota: fc.integer({ min: 2, max: 16 }) });
    const property = fc.property(sizes, limits, fc.array(fc.nat(3)), (sizes, limits, crashes) => {
      const cluster = new SharedCluster(sizes, limits);
      for (const writes of crashes) cluster.advance(1, writes);
      const fitting = cluster.jobs.filter((_, index) => sizes[index]! <= Math.min(limits.gpus, limits.quota));
      // The limit is below limits.startupSeconds, whose timeout would also free the nodes.
      for (let seconds = 0; fitting.some(({ status }) => status.phase !== 'Succeeded'); seconds += 5) {
        assert.ok(seconds < 850, `no progress with ${podCounts(cluster).join()} pods`);
        for (const job of fitting.filter(({ status }) => status.phase === 'Running')) {
          for (const name of job.podNames) job.terminate(name, 0);
        }
        cluster.advance(5);
      }
      for (const { status } of cluster.jobs) assert.equal(status.failures, undefined);
    });
    fc.assert(property, { numRuns: 60 });
  });
});
