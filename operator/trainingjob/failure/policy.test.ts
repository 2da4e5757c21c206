import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { completeRestart, runningCluster, type SimulatedCluster } from '../testing/simulated-cluster.ts';
import { withRecoveredBudget } from './policy.ts';

describe('failurePolicy.rules', () => {
  const rules = [
    { action: 'FailJob', onReasons: ['OOMKilled'] },
    { action: 'RestartAndIgnoreMaxRestarts', onExitCodes: [42, 137] },
    { action: 'Restart', onReasons: ['NonFinite'] },
    { action: 'Restart', onPodConditions: ['DisruptionTarget'] },
  ];

  for (const [title, exitCode, reason, failed, restarts] of [
    ['apply in order', 137, 'OOMKilled', 'True FailurePolicy', { counted: 0 }],
    ['restart without counting', 42, 'Error', undefined, { counted: 0, uncounted: 1 }],
    ['retry a non-retryable class', 14, 'Error', undefined, { counted: 1 }],
    ['keep the default if none matches', 3, 'Error', 'True Program', { counted: 0 }],
  ] as const) {
    it(title, () => {
      const cluster = runningCluster({ failurePolicy: { rules } });
      cluster.terminate('vgg-w1-a1', exitCode, { reason });
      completeRestart(cluster);
      assert.deepEqual([cluster.condition('Failed'), cluster.status.restarts], [failed, restarts]);
    });
  }

  it('match pod conditions', () => {
    const cluster = runningCluster({ failurePolicy: { rules, maxRestarts: 0 } });
    cluster.evict('vgg-w1-a1', 'PreemptionByScheduler');
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
  });
});

describe('an unusable engine or GPU', () => {
  function onePodAfter(step: number): SimulatedCluster {
    const cluster = runningCluster({ workers: { replicas: 1 }, failurePolicy: { maxRestarts: 2 } });
    cluster.status.progress = { step, totalSteps: 100, time: new Date(cluster.nowMs).toISOString() };
    return cluster;
  }

  function failToOpen(cluster: SimulatedCluster): void {
    cluster.terminate(cluster.podNames[0]!, exitCodes.engineMissing);
    completeRestart(cluster);
  }

  it('restarts a job that has trained, until maxRestarts ends the job', () => {
    const cluster = onePodAfter(1);
    for (const counted of [1, 2]) {
      failToOpen(cluster);
      assert.deepEqual([cluster.condition('Failed'), cluster.status.restarts], [undefined, { counted }]);
      assert.deepEqual(cluster.podNames, [`vgg-w0-a${counted + 1}`]);
    }
    failToOpen(cluster);
    assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
  });

  it('fails a job that has never trained', () => {
    const cluster = onePodAfter(0);
    failToOpen(cluster);
    assert.deepEqual([cluster.condition('Failed'), cluster.status.attempt], ['True EngineMissing', 1]);
  });
});

describe('the restart budget', () => {
  it('recovers only with a checkpoint after resetAfterSeconds of training', () => {
    for (const [savedSeconds, attempt] of [
      [1799, 2],
      [1800, 3],
    ] as const) {
      const cluster = runningCluster({ failurePolicy: { maxRestarts: 1 } });
      cluster.terminate('vgg-w0-a1', 137);
      completeRestart(cluster);
      for (const name of cluster.podNames) cluster.run(name);
      cluster.reconcile();
      const checkpoint = { step: 2, time: new Date(cluster.nowMs + savedSeconds * 1000).toISOString() };
      cluster.status.checkpoint = checkpoint;
      cluster.nowMs += 3_600_000;
      cluster.reconcile();
      for (let last = 2; last <= attempt; last++) {
        cluster.terminate(`vgg-w0-a${last}`, 137);
        completeRestart(cluster);
      }
      assert.deepEqual([cluster.condition('Failed'), cluster.status.attempt], ['True MaxRestartsReached', attempt]);
    }
  });

  it("does not recover early because the clock of rank 0's node is ahead", () => {
    const cluster = runningCluster();
    const { nowMs } = cluster;
    const checkpoint = { step: 2, time: new Date(nowMs + 3_600_000).toISOString() };
    const status = { ...cluster.status, restarts: { counted: 1 }, checkpoint };
    const recoveredAfter = (seconds: number) =>
      withRecoveredBudget(status, 1800, nowMs + 1000 * seconds).restarts?.recovered;
    assert.deepEqual([recoveredAfter(1700), recoveredAfter(1800)], [undefined, 1]);
  });
});
