import assert from 'node:assert/strict';
import { quotation } from '@hayate/crds/quotation.ts';
import { conditionOf } from './conditions.ts';
import {
  completeRestart,
  discardingTemplate,
  runningCluster,
  SimulatedCluster,
  specOf,
} from './testing/simulated-cluster.ts';

const messageOf = ({ status }: SimulatedCluster) => conditionOf(status, 'Running')?.message ?? '';

describe('the cause in the status', () => {
  it('keeps the log tail of a worker that left no report', () => {
    const log = `${'loading\n'.repeat(200)}cannot open libexample.so`;
    for (const [exitCode, message] of [
      [127, /libexample\.so$/],
      [137, /killed by a signal$/],
    ] as const) {
      const cluster = runningCluster();
      assert.equal(cluster.pod('vgg-w0-a1').spec.containers[0]?.terminationMessagePolicy, 'FallbackToLogsOnError');
      cluster.terminate('vgg-w0-a1', exitCode, { message: log });
      cluster.reconcileOnce();
      assert.match(messageOf(cluster), message);
      completeRestart(cluster);
      assert.partialDeepStrictEqual(cluster.status.failures, [{ container: 'worker', exitCode, logTail: log }]);
    }
  });

  it("keeps the rows that the log quotes out of the log's tail", () => {
    const skipped = `{"level":40,"msg":"skipped line 8${quotation('PRIVATE')}"}`;
    const report = '{"level":30,"report":{"completion":{"prompt":"PRIVATE"}},"msg":"finished 2 steps; weights ab"}';
    const cluster = runningCluster();
    cluster.terminate('vgg-w0-a1', 137, { message: [skipped.slice(-6), skipped, report].join('\n') });
    cluster.reconcileOnce();
    completeRestart(cluster);
    assert.equal(cluster.status.failures?.[0]?.logTail, '"}\n{"level":40,"msg":"skipped line 8"}');
  });

  it('counts a worker that a container restart rule restarted in place', () => {
    const cluster = runningCluster();
    const restarted = { restartCount: 1, state: { running: {} }, lastState: { terminated: { exitCode: 137 } } };
    cluster.change('vgg-w1-a1', { containerStatuses: [{ name: 'worker', ...restarted }] });
    cluster.reconcile();
    assert.partialDeepStrictEqual(cluster.status, {
      restarts: { counted: 1 },
      failures: [{ class: 'killed', rank: 1 }],
    });
  });

  it('names the init container that failed', () => {
    const initContainers = [
      { name: 'proxy', image: 'i', restartPolicy: 'Always' },
      { name: 'clone', image: 'i' },
    ];
    const cluster = new SimulatedCluster(specOf({ workers: { replicas: 1, template: { spec: { initContainers } } } }));
    cluster.reconcile();
    const initContainerStatuses = [
      { name: 'proxy', state: { terminated: { exitCode: 137 } } },
      { name: 'clone', state: { terminated: { exitCode: 7, message: 'repository not found\n' } } },
    ];
    cluster.change('vgg-w0-a1', { phase: 'Failed', initContainerStatuses });
    cluster.reconcileOnce();
    assert.match(messageOf(cluster), /\(exit code 7\): Error: init container clone: repository not found$/);
    assert.equal(cluster.status.failures?.[0]?.container, 'clone');
  });

  it("keeps the kubelet's reason for stopping a worker", () => {
    const cluster = runningCluster();
    cluster.terminate('vgg-w0-a1', 137);
    cluster.change('vgg-w0-a1', { reason: 'Evicted', message: 'ephemeral storage exceeds the limit' });
    cluster.reconcileOnce();
    assert.match(messageOf(cluster), /Evicted: ephemeral storage exceeds the limit$/);
  });

  it('counts the evictions of a job that fills the disk unless it saves checkpoints, and says what to request', () => {
    for (const [volumeClaimName, phase] of [
      ['kept', 'Restarting'],
      [undefined, 'Failed'],
    ] as const) {
      const workers = { replicas: 1, template: volumeClaimName ? {} : discardingTemplate };
      const spec = { workers, checkpoint: { volumeClaimName }, failurePolicy: { maxRestarts: 2 } };
      const cluster = runningCluster(spec);
      const message = 'The node was low on resource: ephemeral-storage. ';
      const conditions = [{ type: 'DisruptionTarget', status: 'True', reason: 'TerminationByKubelet', message }];
      for (let attempt = 1; attempt <= 4; attempt++) {
        cluster.nowMs += 60_000;
        cluster.run(`vgg-w0-a${attempt}`);
        const checkpoint = { step: attempt, time: new Date(cluster.nowMs).toISOString() };
        cluster.report = { job: { uid: 'job-1', attempt }, step: attempt, totalSteps: 9, engine: 'wasm', checkpoint };
        cluster.reconcile();
        cluster.nowMs += 60_000;
        cluster.change(`vgg-w0-a${attempt}`, { phase: 'Failed', reason: 'Evicted', conditions });
        cluster.reconcileOnce();
        assert.match(messageOf(cluster), /set resources\.requests\.ephemeral-storage/);
        completeRestart(cluster);
      }
      assert.deepEqual([cluster.status.phase, cluster.status.restarts?.counted], [phase, volumeClaimName ? 0 : 2]);
    }
  });

  it('is a success if the workers finish while they are being stopped, even if their pods are gone', () => {
    const stops = [
      (cluster: SimulatedCluster) => cluster.edit({ suspend: true }),
      (cluster: SimulatedCluster) => cluster.evict('vgg-w0-a1', 'PreemptionByScheduler'),
    ];
    for (const stop of stops) {
      for (const isGone of [false, true]) {
        const cluster = runningCluster();
        cluster.terminate('vgg-w1-a1', 0);
        stop(cluster);
        cluster.reconcile();
        cluster.terminate('vgg-w0-a1', 0);
        if (isGone) {
          cluster.success = { uid: 'job-1', attempt: 1 };
          cluster.remove('vgg-w0-a1');
        }
        cluster.reconcile();
        assert.partialDeepStrictEqual(cluster.status, { phase: 'Succeeded', attempt: 1, workers: { succeeded: 2 } });
      }
    }
  });

  it('keeps any reason for which a pod waits', () => {
    const why = { reason: 'Novel', message: 'details' };
    for (const status of [
      { conditions: [{ type: 'PodScheduled', status: 'False', ...why }] },
      { containerStatuses: [{ name: 'worker', state: { waiting: why } }] },
    ]) {
      const cluster = new SimulatedCluster();
      cluster.reconcile();
      cluster.change('vgg-w0-a1', status);
      cluster.reconcile();
      assert.match(messageOf(cluster), /is waiting: Novel: details$/);
    }
  });

  it('replaces the message about a terminating pod once it is gone', () => {
    const cluster = runningCluster({
      failurePolicy: { restartStrategy: 'Recreate', backoff: { initialSeconds: 300 } },
    });
    cluster.terminate('vgg-w0-a1', 21);
    cluster.reconcile();
    cluster.nowMs += 20_000;
    cluster.reconcile();
    assert.match(messageOf(cluster), /force-deleted/);
    cluster.remove('vgg-w1-a1');
    cluster.reconcile();
    assert.match(messageOf(cluster), /failed first \(exit code 21\)/);
  });
});
