import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { hostnameLabel, type Node } from '../../kube/core.ts';
import { ApiError } from '../../kube/errors.ts';
import { hasQuota, isOnHold, workloadCondition } from '../../kube/kueue.ts';
import { Store } from '../../kube/store.ts';
import { SimulatedCluster, specOf } from '../testing/simulated-cluster.ts';
import { SimulatedKueue } from '../testing/simulated-kueue.ts';

/* test/cluster/scheduling/kueue-suite.ts checks the protocol against Kueue itself. */

function queued(spec: object = { scheduling: { queueName: 'gpus' } }) {
  const cluster = new SimulatedCluster(specOf(spec));
  const kueue = (cluster.kueue = new SimulatedKueue());
  const label = (labels: Record<string, string>) => {
    const job = cluster.job!;
    cluster.jobs.put({ ...job, metadata: { ...job.metadata, labels, resourceVersion: JSON.stringify(labels) } });
    cluster.reconcile();
  };
  /** Lets the kubelet catch up, twice: a deletion can unblock a creation. */
  const settle = () => {
    for (let round = 0; round < 2; round++) {
      cluster.reconcile();
      for (const { metadata, status } of cluster.pods.list()) {
        if (metadata.deletionTimestamp) cluster.remove(metadata.name);
        else if (status === undefined) cluster.run(metadata.name);
      }
    }
    cluster.reconcile();
  };
  cluster.reconcile();
  return { cluster, kueue, label, settle };
}

function running(spec?: object) {
  const parts = queued(spec);
  parts.kueue.admit();
  parts.settle();
  assert.equal(parts.cluster.status.phase, 'Running');
  return parts;
}

/** A job whose pods are unschedulable, because another tenant's pod is terminating on the node that Kueue assigned. */
function behindTerminatingPod(graceSeconds: number) {
  const { cluster, kueue } = queued();
  kueue.admit();
  const topologyAssignment = { levels: [hostnameLabel], slices: [{ valuesPerLevel: [{ universal: 'busy' }] }] };
  kueue.patch({ status: { admission: { podSetAssignments: [{ topologyAssignment }] } } });
  cluster.reconcile();
  for (const name of cluster.podNames) {
    cluster.pod(name).spec.nodeSelector = { [hostnameLabel]: 'busy' };
    cluster.schedule(name, { reason: 'Unschedulable', message: '1 Insufficient nvidia.com/gpu' });
  }
  const deletionTimestamp = new Date(cluster.nowMs + 1000 * graceSeconds).toISOString();
  const metadata = { namespace: 'other', name: 'saving', deletionTimestamp };
  cluster.pods.put({ metadata, spec: { nodeName: 'busy', containers: [] } });
  const wait = (seconds: number) => {
    for (let second = 0; second < seconds; second += 10, cluster.nowMs += 10_000) cluster.reconcileOnce();
  };
  return { cluster, wait };
}

const messageOf = ({ status }: SimulatedCluster) => status.conditions!.find(({ type }) => type === 'Admitted')!.message;

describe('a job in a Kueue queue', () => {
  it('gives advice about Kueue only once that has not answered for a while', () => {
    const { cluster } = queued();
    assert.match(messageOf(cluster), /Kueue has not evaluated it yet$/);
    assert.equal(cluster.plan()?.requeueAfterMs, 10_000);
    cluster.nowMs += 10_000;
    cluster.reconcile();
    assert.match(messageOf(cluster), /check that Kueue is running$/);
  });

  it('has no pods and uses none of its deadline until it is admitted', () => {
    const { cluster, kueue, settle } = queued({ scheduling: { queueName: 'gpus' }, activeDeadlineSeconds: 10 });
    cluster.nowMs += 10_000;
    cluster.reconcile();
    cluster.nowMs += 50_000;
    assert.deepEqual([cluster.reconcileOnce(), cluster.status.phase, cluster.podNames], [0, 'Queued', []]);
    kueue.admit();
    settle();
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', attempt: 1, goodput: { queuedSeconds: 60 } });
    const tolerations = [{ key: 'spot', operator: 'Exists' }];
    assert.partialDeepStrictEqual(cluster.pod('vgg-w1-a1').spec, { nodeSelector: { pool: 'spot' }, tolerations });
    assert.equal(workloadCondition(kueue.workload, 'PodsReady')?.status, 'True');
  });

  it('keeps its quota during a preemption until its workers have had their full grace period', () => {
    const { cluster, kueue } = running();
    cluster.nowMs += 7000;
    kueue.evict('Preempted');
    cluster.reconcileOnce();
    assert.deepEqual(
      cluster.plan()?.actions.map((action) => [action.kind, 'graceSeconds' in action]),
      [1, 2].map(() => ['deletePod', false]),
    );
    cluster.reconcile();
    assert.deepEqual([cluster.condition('Admitted'), hasQuota(kueue.workload)], ['False Preempted', true]);
    for (const name of cluster.podNames) cluster.remove(name);
    cluster.reconcile();
    assert.equal(hasQuota(kueue.workload), false);
    assert.equal(kueue.workload.status?.accumulatedPastExecutionTimeSeconds, 7);
    assert.deepEqual([cluster.status.restarts?.counted, cluster.status.goodput?.state], [0, 'Queued']);
  });

  for (const [exitCode, phase] of [
    [0, 'Succeeded'],
    [143, 'Queued'],
  ] as const)
    it(`is ${phase} if a preempted rank 0 exits with ${exitCode} while the operator is down`, () => {
      const { cluster, kueue } = running();
      cluster.terminate('vgg-w1-a1', 0);
      kueue.evict('Preempted');
      cluster.reconcile();
      assert.deepEqual(cluster.pod('vgg-w0-a1').metadata.finalizers, ['hayate.dev/outcome']);
      cluster.terminate('vgg-w0-a1', exitCode);
      cluster.restartOperator();
      cluster.reconcileOnce(1);
      cluster.reconcile();
      assert.deepEqual([cluster.status.phase, cluster.podNames], [phase, []]);
    });

  it("removes rank 0's finalizer once its grace period is over", () => {
    const { cluster, kueue } = running();
    kueue.evict('Preempted');
    cluster.reconcile();
    cluster.nowMs += 1000;
    cluster.reconcile();
    assert.deepEqual(cluster.pod('vgg-w0-a1').metadata.finalizers, []);
  });

  it('gives back an admission in which it is unschedulable, without a hold', () => {
    const { cluster, kueue } = queued();
    kueue.admit();
    cluster.reconcile();
    for (const name of cluster.podNames) cluster.schedule(name, { reason: 'Unschedulable', message: 'no room' });
    cluster.reconcile();
    cluster.nowMs += cluster.plan()!.requeueAfterMs!;
    kueue.onWrite = () => assert.notEqual(workloadCondition(kueue.workload, 'QuotaReserved')?.reason, 'OnHold');
    cluster.reconcile();
    assert.deepEqual([cluster.podNames, hasQuota(kueue.workload), cluster.status.restarts?.counted], [[], false, 0]);
    assert.match(messageOf(cluster), /cannot be scheduled within this admission/);
  });

  it('gives back every such admission, lets others pass from the second on, and names the volume', () => {
    const { cluster, kueue } = queued({ scheduling: { queueName: 'gpus' }, checkpoint: { volumeClaimName: 'zonal' } });
    const message = "2 node(s) had untolerated taint(s), 2 node(s) didn't match PersistentVolume's node affinity";
    for (const admission of [1, 2, 3]) {
      kueue.admit();
      cluster.reconcile();
      cluster.schedule(`vgg-w0-a${admission}`, { reason: 'Unschedulable', message });
      cluster.schedule(`vgg-w1-a${admission}`);
      cluster.reconcile();
      cluster.nowMs += 900_000;
      cluster.reconcile();
      assert.deepEqual(
        [cluster.podNames, hasQuota(kueue.workload), isOnHold(kueue.workload)],
        [[], false, admission > 1],
      );
      assert.match(messageOf(cluster), /cannot reach the volume of PersistentVolumeClaim zonal/);
      cluster.nowMs += 300_000;
      cluster.reconcile();
    }
  });

  it('gives back its pods and its admission if a ResourceQuota refuses a pod', () => {
    const { cluster, kueue } = queued();
    cluster.admitPod = () =>
      cluster.podNames.length < 1 ? undefined : new ApiError(403, 'Forbidden', 'exceeded quota');
    kueue.admit();
    for (let round = 0; round < 3; round++) cluster.reconcileOnce();
    assert.deepEqual([cluster.podNames, cluster.condition('Running')], [['vgg-w0-a1'], 'False QuotaExceeded']);
    cluster.nowMs += 900_000;
    cluster.reconcile();
    assert.deepEqual([cluster.podNames, hasQuota(kueue.workload), isOnHold(kueue.workload)], [[], false, true]);
    cluster.nowMs += cluster.plan()!.requeueAfterMs!;
    cluster.reconcile();
    assert.deepEqual([isOnHold(kueue.workload), cluster.status.restarts?.counted], [false, 0]);
  });

  it('asks for the replacement of a faulty node by its hostname label', () => {
    const { cluster, kueue } = running();
    const store = new Store<Node>();
    store.put({ metadata: { name: 'n0.zone.internal', labels: { [hostnameLabel]: 'n0' } } });
    cluster.nodes = { availability: 'served', store };
    const topologyAssignment = { levels: [hostnameLabel], slices: [{ valuesPerLevel: [{ universal: 'n0' }] }] };
    kueue.patch({ status: { admission: { podSetAssignments: [{ topologyAssignment }] } } });
    cluster.pod('vgg-w1-a1').spec.nodeName = 'n0.zone.internal';
    cluster.terminate('vgg-w1-a1', 18);
    cluster.reconcile();
    assert.deepEqual([cluster.status.attempt, kueue.workload.status?.unhealthyNodes], [1, [{ name: 'n0' }]]);
  });

  it('waits for a Kueue that is down to replace a faulty node, but not for one that has chosen it again', () => {
    const { cluster, kueue } = running();
    const topologyAssignment = { levels: [hostnameLabel], slices: [{ valuesPerLevel: [{ universal: 'faulty' }] }] };
    kueue.patch({ status: { admission: { podSetAssignments: [{ topologyAssignment }] } } });
    const { conditions } = kueue.workload.status!;
    cluster.pod('vgg-w1-a1').spec.nodeName = 'faulty';
    cluster.terminate('vgg-w1-a1', 18);
    const wait = (seconds: number) => {
      for (let second = 0; second < seconds; second += 10, cluster.nowMs += 10_000) cluster.reconcile();
    };
    wait(200);
    assert.deepEqual([cluster.status.attempt, kueue.workload.status?.unhealthyNodes], [1, [{ name: 'faulty' }]]);
    kueue.patch({ status: { conditions } });
    wait(20);
    assert.equal(cluster.status.attempt, 1, 'the outage has used up the time of the search');
    wait(20);
    assert.deepEqual([cluster.status.attempt, kueue.workload.status?.unhealthyNodes], [2, []]);
  });

  it("does not blame a node on which a deleted job's pod is within its grace period", () => {
    const { cluster, wait } = behindTerminatingPod(200);
    wait(200);
    assert.equal(cluster.status.failures, undefined);
    wait(40);
    assert.partialDeepStrictEqual(cluster.status.failures, [{ class: 'unschedulable', node: 'busy' }]);
  });

  it("waits for another tenant's terminating pod for only 11 minutes, however long its grace period is", () => {
    const { cluster, wait } = behindTerminatingPod(86_400);
    wait(660);
    assert.equal(cluster.status.failures, undefined);
    wait(40);
    assert.partialDeepStrictEqual(cluster.status.failures, [{ class: 'unschedulable', node: 'busy' }]);
  });

  it('uses the default queue only if it has not started yet', () => {
    const { cluster, kueue, settle } = queued({});
    settle();
    kueue.localQueues.store.put({ metadata: { namespace: 'n', name: 'default' } });
    assert.equal(cluster.reconcileOnce(), 0);
    cluster.edit({ suspend: true });
    settle();
    cluster.edit({ suspend: false });
    settle();
    assert.deepEqual([cluster.podNames, kueue.workload.spec.queueName], [[], 'default']);
  });

  it('leaves Kueue if its queue is removed while it is suspended', () => {
    const { cluster, kueue, settle } = running();
    cluster.edit({ suspend: true });
    settle();
    cluster.edit({ suspend: false, scheduling: undefined });
    settle();
    assert.deepEqual([cluster.status.phase, kueue.workloads.store.list()], ['Running', []]);
  });

  it('stays in its queue if its label is removed', () => {
    const { cluster, kueue, label, settle } = queued({ suspend: true });
    label({ 'kueue.x-k8s.io/queue-name': 'gpus' });
    cluster.edit({ suspend: false });
    settle();
    kueue.admit();
    settle();
    label({});
    kueue.setActive(false);
    settle();
    assert.deepEqual([cluster.podNames, cluster.condition('Admitted')], [[], 'False Deactivated']);
  });

  it('stays in the default queue while Kueue cannot be read, unless it is suspended and resumed', () => {
    const { cluster, kueue, settle } = queued({ suspend: true });
    kueue.localQueues.store.put({ metadata: { namespace: 'n', name: 'default' } });
    cluster.edit({ suspend: false });
    settle();
    // What an operator sees that has restarted during the outage.
    for (const cache of [kueue.workloads, kueue.localQueues]) {
      cache.availability = 'missing';
      cache.store.replace([]);
    }
    settle();
    assert.deepEqual([cluster.podNames, cluster.condition('Admitted')], [[], 'False GangSchedulerUnavailable']);
    for (const suspend of [true, false]) {
      cluster.edit({ suspend });
      settle();
    }
    assert.equal(cluster.status.phase, 'Running');
  });

  const abandonments = {
    'an upgrade has made its spec invalid': (cluster: SimulatedCluster) => cluster.edit({ removedField: true }),
    'a finalizer delays its deletion': ({ job, jobs }: SimulatedCluster) => {
      const deleted = { deletionTimestamp: '2026-01-01T00:00:00Z', finalizers: ['example.com/hold'] };
      jobs.put({ ...job!, metadata: { ...job!.metadata, ...deleted, resourceVersion: 'deleted' } });
    },
  };
  for (const [situation, abandon] of Object.entries(abandonments)) {
    it(`can be preempted, and then takes no quota, if ${situation}`, () => {
      const { cluster, kueue, settle } = running();
      abandon(cluster);
      settle();
      assert.equal(cluster.podNames.length, 2);
      kueue.evict('Preempted');
      settle();
      kueue.admit();
      assert.deepEqual([cluster.podNames, hasQuota(kueue.workload), cluster.status.restarts?.counted], [[], false, 0]);
    });
  }

  it('frees its quota if it is suspended with an invalid spec, once its pods have used their grace period', () => {
    const { cluster, kueue, settle } = running();
    cluster.edit({ cleanup: { pods: 'Some' } });
    cluster.terminate('vgg-w1-a1', 137);
    settle();
    cluster.edit({ suspend: true });
    cluster.reconcile();
    assert.deepEqual([cluster.podNames, hasQuota(kueue.workload)], [['vgg-w0-a1'], true]);
    settle();
    kueue.admit();
    assert.deepEqual([cluster.status.phase, cluster.podNames, hasQuota(kueue.workload)], ['Suspended', [], false]);

    cluster.edit({ cleanup: {}, suspend: false });
    settle();
    kueue.admit();
    settle();
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', attempt: 2, restarts: { counted: 0 } });
  });

  it('frees its quota once all workers of its invalid spec have ended, and keeps their pods until a suspension', () => {
    const { cluster, kueue, settle } = running();
    cluster.edit({ cleanup: { pods: 'Some' } });
    for (const name of cluster.podNames) cluster.terminate(name, 137);
    settle();
    assert.deepEqual([cluster.status.phase, cluster.podNames.length, hasQuota(kueue.workload)], ['Pending', 2, false]);
    cluster.edit({ suspend: true });
    settle();
    assert.deepEqual([cluster.status.phase, cluster.podNames], ['Suspended', []]);
  });

  it('returns to its place in the queue once its spec is valid again', () => {
    const { cluster, kueue, settle } = queued();
    const valid = cluster.job!.spec;
    cluster.edit({ removedField: true });
    settle();
    assert.equal(cluster.condition('Accepted'), 'False Invalid');
    assert.equal(workloadCondition(kueue.workload, 'QuotaReserved')?.reason, 'OnHold');
    cluster.jobs.put({
      ...cluster.job!,
      metadata: { ...cluster.job!.metadata, resourceVersion: 'valid' },
      spec: valid,
    });
    settle();
    kueue.admit();
    settle();
    assert.equal(cluster.status.phase, 'Running');
  });

  it('is admitted again for its new size', () => {
    const { cluster, kueue, settle } = running();
    cluster.edit({ workers: { replicas: 3 } });
    settle();
    assert.deepEqual([cluster.podNames, hasQuota(kueue.workload)], [[], false]);
    assert.partialDeepStrictEqual(kueue.workload.spec.podSets, [{ count: 3 }]);
    assert.equal(workloadCondition(kueue.workload, 'QuotaReserved')?.reason, 'Pending');
  });

  it('reports labels that cannot take effect, and keeps running', () => {
    const { cluster, kueue, label } = running();
    label({ 'kueue.x-k8s.io/priority-class': 'typo' });
    assert.match(messageOf(cluster), /WorkloadPriorityClass typo does not exist/);
    label({ 'kueue.x-k8s.io/priority-class': 'high', 'kueue.x-k8s.io/max-exec-time-seconds': '5' });
    assert.match(messageOf(cluster), /time limit applies from the next admission/);
    assert.deepEqual([kueue.workload.spec.priority, cluster.status.phase], [100, 'Running']);
  });

  it('keeps its workers, but creates no others, while the operator cannot read Workloads', () => {
    const { cluster, kueue } = running();
    kueue.workloads.availability = 'forbidden';
    cluster.reconcile();
    assert.equal(cluster.status.phase, 'Running');
    cluster.terminate('vgg-w1-a1', 137);
    cluster.reconcile();
    assert.deepEqual(
      [cluster.podNames, cluster.condition('Running')],
      [['vgg-w0-a1'], 'False GangSchedulerUnavailable'],
    );
  });

  it('shows why its pods are refused, and keeps its admission', () => {
    const { cluster, kueue } = queued();
    cluster.admitPod = () => new ApiError(500, 'InternalError', 'failed calling webhook "mpod.kb.io"');
    kueue.admit();
    for (let round = 0; round < 3; round++) cluster.reconcileOnce();
    assert.deepEqual([cluster.condition('Running'), hasQuota(kueue.workload)], ['False Rejected', true]);
  });

  it('has pods only with quota, and one Workload, whatever happens and whenever the operator crashes', () => {
    const kinds = ['admit', 'preempt', 'toggle', 'suspend', 'fail', 'kubelet'] as const;
    const property = fc.property(
      fc.array(fc.tuple(fc.constantFrom(...kinds), fc.nat(4)), { minLength: 5, maxLength: 20 }),
      (steps) => {
        const { cluster, kueue, settle } = running({
          scheduling: { queueName: 'gpus' },
          failurePolicy: { maxRestarts: 100 },
        });
        for (const [kind, writes] of steps) {
          if (kind === 'admit') kueue.admit();
          else if (kind === 'preempt') kueue.evict('Preempted');
          else if (kind === 'toggle') kueue.setActive(kueue.workload.spec.active === false);
          else if (kind === 'suspend') cluster.edit({ suspend: !cluster.observe()!.job!.spec.suspend });
          else if (kind === 'kubelet') settle();
          else if (cluster.podNames[0] !== undefined) cluster.terminate(cluster.podNames[0], 137);
          cluster.reconcileOnce(writes);
          assert.ok(cluster.podNames.length === 0 || hasQuota(kueue.workload));
        }
        kueue.setActive(true);
        cluster.edit({ suspend: false });
        for (let round = 0; round < 2; round++) {
          cluster.nowMs += 600_000;
          settle();
          kueue.admit();
          settle();
        }
        assert.equal(cluster.status.phase, 'Running');
        assert.equal(cluster.writes.filter((write) => write === 'createWorkload').length, 1);
      },
    );
    fc.assert(property, { numRuns: 20 });
  });
});
