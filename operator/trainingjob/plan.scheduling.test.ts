import assert from 'node:assert/strict';
import type { Pod } from '../kube/core.ts';
import { ApiError } from '../kube/errors.ts';
import { afterRejection } from './rejection.ts';
import { rescheduleDelayMs } from './startup.ts';
import { completeRestart, runningCluster, SimulatedCluster, specOf } from './testing/simulated-cluster.ts';

const second = 1000;
const noSpace = {
  reason: 'Unschedulable',
  message: '0/4 nodes are available: 4 Insufficient nvidia.com/gpu.',
} as const;
const messageOf = (cluster: SimulatedCluster, type: string) =>
  cluster.status.conditions?.find((condition) => condition.type === type)?.message ?? '';

describe('planJob: scheduling and eviction', () => {
  const startedCluster = () => {
    const cluster = new SimulatedCluster(
      specOf({ limits: { startupSeconds: 30 }, failurePolicy: { maxRestarts: 0, forceDeleteAfterSeconds: 120 } }),
    );
    cluster.reconcile();
    return cluster;
  };

  it('waits indefinitely for scheduling or admission and reports the reason', () => {
    const cluster = startedCluster();
    for (const name of cluster.podNames) cluster.schedule(name, noSpace);
    cluster.reconcile();
    assert.match(messageOf(cluster, 'Running'), /vgg-w0-a1 is waiting: Unschedulable: .*Insufficient nvidia.com\/gpu/);
    cluster.nowMs += 86_400 * second;
    cluster.reconcile();
    const gated = 'Scheduling is blocked due to non-empty scheduling gates';
    for (const name of cluster.podNames) cluster.schedule(name, { reason: 'SchedulingGated', message: gated });
    cluster.reconcile();
    assert.match(messageOf(cluster, 'Running'), /SchedulingGated: .* gates; a queue .* kubectl describe workloads/);
    assert.equal(cluster.status.phase, 'Starting');
    assert.equal(cluster.status.attempt, 1);
  });

  it('reports scheduling gates only once they have lasted', () => {
    const cluster = startedCluster();
    const gated = { reason: 'SchedulingGated', message: 'blocked due to non-empty scheduling gates' } as const;
    for (const name of cluster.podNames) cluster.schedule(name, gated);
    cluster.reconcile();
    assert.deepEqual([cluster.condition('Running'), cluster.plan()?.requeueAfterMs], ['False Starting', 10 * second]);
    cluster.nowMs += 10 * second;
    cluster.reconcile();
    assert.match(messageOf(cluster, 'Running'), /SchedulingGated/);
  });

  it('starts the startup timeout when the last worker is scheduled', () => {
    const cluster = startedCluster();
    cluster.schedule('vgg-w0-a1');
    cluster.nowMs += 29 * second;
    cluster.schedule('vgg-w1-a1');
    cluster.reconcile();
    assert.equal(cluster.plan()?.requeueAfterMs, 30 * second);
    cluster.nowMs += 29 * second;
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Starting');
    cluster.nowMs += second;
    cluster.reconcile();
    assert.equal(cluster.status.failures?.[0]?.class, 'startupTimeout');
  });

  it('releases the nodes of a partially scheduled job and retries without counting a restart', () => {
    const cluster = startedCluster();
    cluster.schedule('vgg-w0-a1');
    cluster.schedule('vgg-w1-a1', noSpace);
    cluster.reconcile();
    cluster.nowMs += 30 * second;
    cluster.reconcile();
    assert.equal(cluster.condition('Restarting'), 'True PartiallyScheduled');
    assert.match(messageOf(cluster, 'Restarting'), /only 1 of 2 workers were scheduled/);
    assert.deepEqual(cluster.podNames, []);
    cluster.nowMs += 30 * second;
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
    assert.deepEqual(cluster.status.restarts, { counted: 0, uncounted: 1 });
  });

  it('staggers the retries of two jobs that released their nodes', () => {
    const job = startedCluster().observe()!.job!;
    const times = ['job-2', 'job-3'].map((uid) => rescheduleDelayMs({ ...job, uid }, 1));
    assert.notEqual(times[0], times[1]);
  });

  for (const reason of ['PreemptionByScheduler', 'EvictionByEvictionAPI', 'DeletionByTaintManager']) {
    it(`restarts after ${reason} even if maxRestarts is 0`, () => {
      const cluster = runningCluster({ failurePolicy: { maxRestarts: 0 } });
      cluster.terminate('vgg-w0-a1', 10);
      cluster.evict('vgg-w1-a1', reason);
      cluster.reconcile();
      assert.deepEqual(
        cluster.status.failures?.map((failure) => [failure.class, failure.rank, failure.reason]),
        [['evicted', 1, reason]],
      );
      assert.equal(cluster.status.restarts?.counted, 0);
      assert.equal(cluster.status.restarts?.uncounted, 1);
      assert.equal(cluster.status.phase, 'Restarting');
    });
  }

  it('does not count a deleted pod, whenever the operator sees it', () => {
    for (const exitCode of [undefined, 143, 137]) {
      for (const isGone of [false, true]) {
        const cluster = runningCluster({ failurePolicy: { maxRestarts: 0 } });
        // The other worker stops in the same step, and exits first.
        cluster.terminate('vgg-w0-a1', 143);
        cluster.nowMs += second;
        cluster.requestDeletion('vgg-w1-a1');
        if (exitCode !== undefined) cluster.terminate('vgg-w1-a1', exitCode);
        if (isGone) cluster.remove('vgg-w1-a1');
        cluster.reconcileOnce();
        const expected = { restarts: { counted: 0, uncounted: 1 }, failures: [{ class: 'podDeleted', rank: 1 }] };
        assert.partialDeepStrictEqual(cluster.status, expected);
      }
    }
  });

  it('restarts after a Kueue eviction even if maxRestarts is 0', () => {
    const cluster = runningCluster({ failurePolicy: { maxRestarts: 0 } });
    for (const name of cluster.podNames) cluster.evict(name, 'WorkloadEvicted', 'TerminationTarget');
    cluster.terminate('vgg-w0-a1', 143);
    cluster.reconcile();
    assert.equal(cluster.condition('Restarting'), 'True Evicted');
    assert.deepEqual([cluster.status.restarts?.counted, cluster.status.restarts?.uncounted], [0, 1]);
  });

  it('does not count a pending pod that Kueue has failed because its node is drained', () => {
    const cluster = new SimulatedCluster(specOf({ failurePolicy: { maxRestarts: 0 } }));
    cluster.reconcile();
    cluster.change('vgg-w0-a1', { phase: 'Failed', conditions: [{ type: 'TerminatedByKueue', status: 'True' }] });
    cluster.reconcileOnce();
    assert.deepEqual([cluster.condition('Restarting'), cluster.status.restarts?.counted], ['True Evicted', 0]);
  });

  it('counts a lack of space on the checkpoint volume only if it recurs', () => {
    const cluster = runningCluster({ failurePolicy: { maxRestarts: 0 } });
    cluster.terminate('vgg-w0-a1', 19, {
      message: JSON.stringify({ class: 'noSpace', reason: 'DiskFull', rank: 0, message: 'no space' }),
    });
    cluster.reconcile();
    assert.equal(cluster.condition('Restarting'), 'True NoSpace');
    assert.match(messageOf(cluster, 'Restarting'), /DiskFull: no space$/);
    assert.deepEqual([cluster.status.restarts?.counted, cluster.status.restarts?.uncounted], [0, 1]);
    completeRestart(cluster);
    cluster.terminate('vgg-w0-a2', 19);
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
  });

  it('does not count a restart if peers exit before the evicted worker', () => {
    const cluster = runningCluster({ failurePolicy: { maxRestarts: 0 } });
    const conditions = [{ type: 'DisruptionTarget', status: 'True', reason: 'TerminationByKubelet' }];
    cluster.change('vgg-w1-a1', { conditions });
    cluster.terminate('vgg-w0-a1', 143);
    cluster.reconcileOnce();
    assert.equal(cluster.status.phase, 'Restarting');
    assert.deepEqual(
      cluster.status.failures?.map((failure) => [failure.class, failure.rank]),
      [['evicted', 1]],
    );
  });

  it('fails the job if the program threw in an evicted pod', () => {
    const cluster = runningCluster();
    cluster.evict('vgg-w1-a1', 'EvictionByEvictionAPI');
    cluster.terminate('vgg-w1-a1', 3);
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), 'True Program');
  });
});

describe('planJob: a pod whose node is lost', () => {
  const clusterWithLostNode = () => {
    const cluster = runningCluster();
    cluster.terminate('vgg-w0-a1', 10);
    cluster.reconcile();
    cluster.nowMs += 3 * second;
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w1-a1'], 'no kubelet reports its termination');
    return cluster;
  };

  it('is reported and force-deleted after a timeout, and the job restarts', () => {
    const cluster = clusterWithLostNode();
    cluster.nowMs += second;
    cluster.reconcile();
    assert.doesNotMatch(messageOf(cluster, 'Running'), /should have terminated/, 'a kubelet may still confirm it');
    cluster.nowMs += 10 * second;
    cluster.reconcile();
    assert.match(messageOf(cluster, 'Running'), /vgg-w1-a1 .* should have terminated by .* force-deleted at /);
    assert.equal(cluster.plan()?.requeueAfterMs, 109 * second);
    cluster.nowMs += 109 * second;
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a2', 'vgg-w1-a2']);
  });

  it('is reported with its finalizers, and not force-deleted if it has any', () => {
    const cluster = clusterWithLostNode();
    cluster.change('vgg-w1-a1', {}, { finalizers: ['example.com/audit'] });
    cluster.nowMs += 3600 * second;
    cluster.reconcile();
    assert.match(messageOf(cluster, 'Running'), /its finalizers example.com\/audit block its deletion/);
    assert.deepEqual(cluster.plan()?.actions, []);
  });

  it('is also reported for a suspended job', () => {
    const cluster = clusterWithLostNode();
    cluster.edit({ suspend: true });
    cluster.nowMs += 90 * second;
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Suspended');
    assert.match(messageOf(cluster, 'Running'), /vgg-w1-a1 on node .* should have terminated/);
    cluster.remove('vgg-w1-a1');
    cluster.reconcile();
    assert.match(messageOf(cluster, 'Running'), /all workers are deleted/);
  });

  it('is also force-deleted after the job has finished', () => {
    const cluster = runningCluster({ failurePolicy: { maxRestarts: 0, forceDeleteAfterSeconds: 120 } });
    cluster.terminate('vgg-w0-a1', 10);
    cluster.reconcile();
    cluster.nowMs += 10 * second;
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Failed');
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a1']);
    cluster.nowMs += 200 * second;
    cluster.reconcile();
    assert.deepEqual(cluster.podNames, ['vgg-w0-a1']);
  });
});

describe('afterRejection', () => {
  const clusterBeforePods = () => {
    const cluster = new SimulatedCluster(specOf({ limits: { startupSeconds: 30 } }));
    cluster.reconcileOnce();
    return cluster;
  };
  const after = (cluster: SimulatedCluster, error: ApiError) =>
    afterRejection(cluster.observe()!, cluster.plan()!, error);
  const invalid = new ApiError(422, 'Invalid', 'Pod "vgg-w1-a1" is invalid: metadata.labels: Invalid value: "a b"');

  it('fails the job if its pods are still invalid after limits.startupSeconds', () => {
    const cluster = clusterBeforePods();
    cluster.admitPod = () => invalid;
    cluster.reconcileOnce();
    assert.match(messageOf(cluster, 'Running') ?? '', /Invalid value: "a b"/);
    assert.equal(cluster.status.phase, 'Starting');
    assert.equal(cluster.requested.requeueAfterMs, 30 * second);
    cluster.nowMs += 30 * second;
    cluster.reconcileOnce();
    assert.equal(cluster.status.phase, 'Failed');
    assert.deepEqual(
      cluster.status.failures?.map((failure) => [failure.class, failure.pod, failure.reason]),
      [['podRejected', 'vgg-w1-a1', 'Invalid']],
    );
  });

  describe('with the default limits.startupSeconds of 900', () => {
    const overQuota = new ApiError(403, 'Forbidden', 'pods "vgg-w0-a1" is forbidden: exceeded quota: team');
    const webhookDown = new ApiError(500, 'InternalError', 'failed calling webhook "policy.example.com"');
    const denied = new ApiError(403, 'Forbidden', 'admission webhook "policy.example.com" denied the request');
    const denySecondPod = ({ metadata }: Pod) => (metadata.name.includes('-w1-') ? denied : undefined);

    /** Reconciles once a second, and schedules each new pod a second after its creation. */
    function elapse(cluster: SimulatedCluster, seconds: number, admitPod: SimulatedCluster['admitPod']): void {
      cluster.admitPod = admitPod;
      for (let elapsedSeconds = 0; elapsedSeconds < seconds; elapsedSeconds++) {
        cluster.reconcile();
        cluster.nowMs += second;
        for (const name of cluster.podNames) if (cluster.pod(name).status === undefined) cluster.schedule(name);
      }
    }

    function clusterAfterLongWait(refusal = overQuota): SimulatedCluster {
      const cluster = new SimulatedCluster();
      elapse(cluster, 1, () => refusal);
      cluster.nowMs += 1000 * second;
      elapse(cluster, 1, () => refusal);
      return cluster;
    }

    /** Asserts that the job fails exactly `seconds` from now, and in its first attempt. */
    function assertFailsAfter(cluster: SimulatedCluster, seconds: number, admitPod: SimulatedCluster['admitPod']) {
      elapse(cluster, seconds, admitPod);
      assert.equal(cluster.status.phase, 'Starting');
      cluster.reconcileOnce();
      assert.deepEqual([cluster.condition('Failed'), cluster.status.attempt], ['True PodRejected', 1]);
    }

    it('starts a job that is denied once after a long wait for quota or for a webhook', () => {
      for (const refusal of [overQuota, webhookDown]) {
        const cluster = clusterAfterLongWait(refusal);
        elapse(cluster, 1, () => denied);
        assert.equal(cluster.condition('Running'), 'False Rejected');
        assert.equal(cluster.requested.requeueAfterMs, 30 * second);
        elapse(cluster, 1, () => undefined);
        for (const name of cluster.podNames) cluster.run(name);
        cluster.reconcile();
        assert.deepEqual([cluster.status.phase, cluster.status.attempt], ['Running', 1]);
      }
    });

    it('fails a job after 900 s if one of its pods is denied from the start', () => {
      assertFailsAfter(new SimulatedCluster(), 900, denySecondPod);
    });

    it("fails that job too if its other pod is scheduled in the attempt's first second", () => {
      const cluster = new SimulatedCluster();
      cluster.admitPod = denySecondPod;
      cluster.reconcile();
      cluster.schedule('vgg-w0-a1');
      assertFailsAfter(cluster, 900, denySecondPod);
    });

    it('releases the nodes of that job, and does not fail it, if its second pod only lacks quota', () => {
      const cluster = new SimulatedCluster();
      const refuseSecondPod = (pod: Pod) => denySecondPod(pod) && overQuota;
      cluster.admitPod = refuseSecondPod;
      cluster.reconcile();
      cluster.schedule('vgg-w0-a1');
      elapse(cluster, 900, refuseSecondPod);
      cluster.reconcileOnce();
      assert.deepEqual([cluster.status.phase, cluster.condition('Running')], ['Restarting', 'False PodsRefused']);
    });

    it('fails a job after 450 s of denials that follow a long wait, even if some of its pods are created', () => {
      assertFailsAfter(clusterAfterLongWait(), 450, () => denied);
      assertFailsAfter(clusterAfterLongWait(), 450, denySecondPod);
    });

    it('counts the 450 s again after a temporary refusal, and after a restart of the operator', () => {
      const interruptions: ((cluster: SimulatedCluster) => void)[] = [
        (cluster) => elapse(cluster, 1, () => overQuota),
        (cluster) => elapse(cluster, 1, () => webhookDown),
        (cluster) => cluster.restartOperator(),
      ];
      for (const interrupt of interruptions) {
        const cluster = clusterAfterLongWait();
        elapse(cluster, 400, () => denied);
        interrupt(cluster);
        assertFailsAfter(cluster, 450, () => denied);
      }
    });
  });

  it('lists all template problems if the API server cannot decode the pod', () => {
    const containers = [{ name: 'worker', resources: { limits: { memory: '3Gb' } }, volumeMount: [] }];
    const cluster = new SimulatedCluster(specOf({ workers: { replicas: 2, template: { spec: { containers } } } }));
    cluster.reconcileOnce();
    const words = 'Pod in version "v1" cannot be handled as a Pod: quantities must match the regular expression';
    const { status } = after(cluster, new ApiError(400, 'BadRequest', words));
    const message = status.conditions?.find((c) => c.type === 'Running')?.message ?? '';
    assert.match(message, /workers\.template\.spec\.containers\[0\]\.resources\.limits\.memory: Invalid value: "3Gb"/);
    assert.match(message, /workers\.template\.spec\.containers\[0\]\.volumeMount: .* did you mean volumeMounts\?/);
  });

  it('reports an exceeded quota and retries every 30 s indefinitely', () => {
    const cluster = clusterBeforePods();
    cluster.nowMs += 86_400 * second;
    const message =
      'pods "vgg-w0-a1" is forbidden: exceeded quota: team, requested: pods=1, used: pods=4, limited: pods=4';
    const { status, requeueAfterMs } = after(
      cluster,
      new ApiError(403, 'Forbidden', `POST /api/v1/namespaces/n/pods: ${message}`),
    );
    assert.equal(requeueAfterMs, 30 * second);
    const condition = status.conditions?.find((c) => c.type === 'Running');
    assert.equal(condition?.reason, 'QuotaExceeded');
    assert.match(condition?.message ?? '', /^pods "vgg-w0-a1" is forbidden: exceeded quota: team/);
    assert.equal(status.phase, 'Starting');
  });

  const forbidden = new ApiError(403, 'Forbidden', 'pods "vgg-w0-a1" is forbidden: pods are kept for an audit');

  it('leaves a finished job unchanged if pod deletion is forbidden', () => {
    const cluster = runningCluster({ failurePolicy: { maxRestarts: 0 } });
    cluster.terminate('vgg-w1-a1', 1);
    cluster.reconcileOnce();
    assert.equal(cluster.status.phase, 'Failed');
    cluster.nowMs += 86_400 * second;
    assert.notDeepEqual(cluster.plan()?.actions, []);
    assert.deepEqual(after(cluster, forbidden), cluster.plan());
  });

  it('reports a forbidden pod deletion but never fails the job', () => {
    const suspended = runningCluster();
    suspended.edit({ suspend: true });
    const restarting = runningCluster();
    restarting.terminate('vgg-w1-a1', 137);
    for (const [cluster, phase] of [
      [suspended, 'Suspended'],
      [restarting, 'Restarting'],
    ] as const) {
      cluster.reconcileOnce();
      cluster.nowMs += 86_400 * second;
      assert.notDeepEqual(cluster.plan()?.actions, []);
      const { status } = after(cluster, forbidden);
      assert.equal(status.phase, phase);
      assert.match(status.conditions?.find((c) => c.type === 'Running')?.message ?? '', /kept for an audit/);
    }
  });

  it('reports a server error, and keeps retrying', () => {
    const cluster = clusterBeforePods();
    cluster.nowMs += 86_400 * second;
    const message = 'Internal error occurred: failed calling webhook "policy.example.com"';
    const { status, events, requeueAfterMs } = after(cluster, new ApiError(500, 'InternalError', message));
    assert.ok(status.conditions?.some((each) => each.type === 'Running' && each.message.startsWith(message)));
    assert.deepEqual([status.phase, events.at(-1)?.reason, requeueAfterMs], ['Starting', 'Rejected', 10 * second]);
  });

  it('names a refused replacement as the reason for releasing the survivors', () => {
    const cluster = runningCluster();
    cluster.admitPod = () => new ApiError(500, 'InternalError', 'failed calling webhook "policy.example.com"');
    cluster.terminate('vgg-w1-a1', 137);
    for (let round = 0; round < 6; round++) cluster.reconcileOnce();
    cluster.nowMs += 901 * second;
    cluster.reconcileOnce();
    assert.equal(cluster.condition('Restarting'), 'True PartiallyScheduled');
    assert.match(cluster.status.conditions!.find(({ type }) => type === 'Restarting')!.message, /policy\.example\.com/);
  });

  it('reports a transient error only if it lasts', () => {
    const cluster = clusterBeforePods();
    cluster.nowMs += 86_400 * second;
    cluster.admitPod = () => new ApiError(429, '', 'too many requests');
    cluster.reconcileOnce();
    assert.equal(cluster.condition('Running'), 'False Starting');
    cluster.nowMs += cluster.requested.requeueAfterMs!;
    cluster.reconcileOnce();
    assert.equal(cluster.condition('Running'), 'False Rejected');
    assert.partialDeepStrictEqual(cluster.status.waiting, { for: 'APIServer', message: 'too many requests' });
  });
});
