import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { SharedCluster } from '../testing/shared-cluster.ts';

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

  it('yields to a younger job if it can never fit', () => {
    const cluster = new SharedCluster([9, 6], { gpus: 8, quota: 99 });
    cluster.advance(30);
    assert.deepEqual(running(cluster), [false, true]);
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
