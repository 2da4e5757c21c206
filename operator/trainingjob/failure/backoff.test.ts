import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { failurePolicy } from '@hayate/crds/failure-policy.ts';
import { serviceUnavailable } from '@hayate/crds/waiting.ts';
import {
  completeRestart,
  discardingTemplate,
  runningCluster,
  type SimulatedCluster,
} from '../testing/simulated-cluster.ts';
import { delaySeconds } from './backoff.ts';

const persistent = { checkpoint: { directory: 's3://models/vgg' } };

/** Lets rank 0 report a checkpoint of the current attempt. */
function save(cluster: SimulatedCluster, step: number): void {
  const checkpoint = { step, time: new Date(cluster.nowMs).toISOString() };
  const job = { uid: 'job-1', attempt: cluster.status.attempt! };
  cluster.report = { job, step, totalSteps: 1000, engine: 'xla', checkpoint };
}

/**
 * Runs an attempt of a minute for each entry of `steps`. The attempt saves that step, if any, and then worker 1 fails.
 * Returns the delays in seconds, without their jitter.
 */
function delaysOf(cluster: SimulatedCluster, steps: readonly (number | undefined)[], exitCode = 137): number[] {
  return steps.map((step) => {
    cluster.nowMs += 60_000;
    if (step !== undefined) save(cluster, step);
    const failedMs = cluster.nowMs;
    cluster.terminate(cluster.podNames[1]!, exitCode);
    completeRestart(cluster);
    for (const name of cluster.podNames) cluster.run(name);
    cluster.reconcile();
    const seconds = (cluster.nowMs - failedMs) / 1000;
    return [0, 5, 10, 20, 40].find((full) => seconds <= full && seconds >= 0.8 * full) ?? seconds;
  });
}

describe('the backoff', () => {
  const none = undefined;

  it('is skipped by a job that saves between its failures, which still count toward maxRestarts', () => {
    const cluster = runningCluster({ ...persistent, failurePolicy: { maxRestarts: 4 } });
    assert.deepEqual(delaysOf(cluster, [10, 20, 30, 40]), [0, 0, 0, 0]);
    save(cluster, 50);
    cluster.terminate(cluster.podNames[1]!, 137);
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
  });

  it('grows for a job that crashes before each checkpoint', () => {
    assert.deepEqual(delaysOf(runningCluster(persistent), [none, none, none, none]), [0, 5, 10, 20]);
    assert.deepEqual(delaysOf(runningCluster(persistent), [10, none, none, none]), [0, 5, 10, 20]);
  });

  it('grows for a job without persistent checkpoints', () => {
    const cluster = runningCluster({ workers: { replicas: 2, template: discardingTemplate }, checkpoint: {} });
    assert.deepEqual(delaysOf(cluster, [10, 20, 30, 40]), [0, 5, 10, 20]);
  });

  it('grows for a job that saves the same steps again, and starts over after a later step', () => {
    assert.deepEqual(delaysOf(runningCluster(persistent), [20, 10, 20, 30, none]), [0, 5, 10, 0, 5]);
  });

  it('remains after a data error', () => {
    const cluster = runningCluster(persistent);
    assert.deepEqual([...delaysOf(cluster, [10]), ...delaysOf(cluster, [20], exitCodes.dataFailed)], [0, 5]);
  });

  it('remains after an outage, but the progress before the outage resets it for later failures', () => {
    const failure = { attempt: 1, class: 'killed', reason: 'Killed', message: '', time: '2026-01-01T00:00:00Z' };
    const outage = { ...failure, class: 'dataUnavailable', reason: serviceUnavailable, checkpointStep: 10 };
    const { backoff } = failurePolicy.parse(undefined);
    assert.equal(delaySeconds([outage, failure, failure], backoff), 5);
    assert.equal(delaySeconds([{ ...failure, checkpointStep: 10 }, outage, failure, failure], backoff), 0);
  });

  it('ends when evicted workers report the checkpoint that they have saved as they stopped', () => {
    const cluster = runningCluster({ ...persistent, failurePolicy: { restartStrategy: 'Recreate' } });
    assert.deepEqual(delaysOf(cluster, [none, none]), [0, 5]);
    cluster.evict('vgg-w0-a3', 'EvictionByEvictionAPI');
    cluster.reconcile();
    for (const name of cluster.podNames) cluster.remove(name);
    cluster.reconcile();
    assert.deepEqual([cluster.status.attempt, cluster.status.waiting?.for], [3, 'NextAttempt']);
    save(cluster, 10);
    cluster.reconcile();
    assert.equal(cluster.status.attempt, 4);
  });

  it('is skipped by a job whose nodes are drained in turn, even if only the next attempt reports each checkpoint', () => {
    const cluster = runningCluster(persistent);
    for (const step of [10, 20, 30, 40]) {
      const drainedMs = cluster.nowMs;
      cluster.evict(cluster.podNames[1]!, 'EvictionByEvictionAPI');
      completeRestart(cluster);
      assert.equal(cluster.nowMs, drainedMs);
      for (const name of cluster.podNames) cluster.run(name);
      const job = { uid: 'job-1', attempt: cluster.status.attempt! };
      const earlierCheckpoint = { step, time: new Date(drainedMs).toISOString() };
      cluster.report = { job, step, totalSteps: 1000, engine: 'xla', earlierCheckpoint };
      cluster.reconcile();
      cluster.nowMs += 60_000;
    }
    assert.equal(cluster.status.attempt, 5);
  });
});
