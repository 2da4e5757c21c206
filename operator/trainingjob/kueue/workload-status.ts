import { timestamp } from '@hayate/crds/object-meta.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { hasQuota, isOnHold, trueCondition, type Workload, workloadCondition } from '../../kube/kueue.ts';
import { conditionOf, isTrue } from '../conditions.ts';

/*
 * Kueue expects a job's controller to make the following changes to a Workload's status. The functions return a merge
 * patch of the status, or undefined. Source: sigs.k8s.io/kueue v0.19, pkg/controller/jobframework/reconciler.go.
 */

type Update = [type: string, holds: boolean, reason: string, message: string];

function conditionsWith(workload: Workload, nowMs: number, updates: Update[]) {
  const kept = (workload.status?.conditions ?? []).filter(({ type }) => !updates.some(([other]) => other === type));
  const updated = updates.map(([type, holds, reason, message]) => {
    const status = holds ? 'True' : 'False';
    const before = workloadCondition(workload, type);
    const lastTransitionTime = before?.status === status ? before.lastTransitionTime : timestamp(nowMs);
    return { type, status, reason, message, lastTransitionTime };
  });
  return [...kept, ...updated];
}

/** Matches the eviction reasons that Kueue handles itself: it requeues the Workload once the cause is gone. */
const awaitedEvictions = /^(Deactivated|PodsReadyTimeout|AdmissionCheck|ClusterQueueStopped|LocalQueueStopped)/;

/** Resets the admission checks to Pending. Kueue would otherwise skip the checks that are still Ready. */
function resetChecks({ status }: Workload, nowMs: number) {
  const reset = {
    state: 'Pending',
    message: 'The Workload must be admitted again',
    lastTransitionTime: timestamp(nowMs),
  };
  return status?.admissionChecks?.map((check) => (check.state === 'Pending' ? check : { name: check.name, ...reset }));
}

/**
 * Evicts the Workload as Kueue does. The Evicted condition makes admission check controllers delete their objects, such
 * as a ProvisioningRequest for the job's old size. The quota stays reserved until {@link release} is called.
 */
export function evict(workload: Workload, reason: string, message: string, nowMs: number): object | undefined {
  // If the Workload is deactivated, do nothing, because Kueue itself evicts deactivated Workloads.
  if (!hasQuota(workload) || trueCondition(workload, 'Evicted') || workload.spec.active === false) return undefined;
  const conditions = conditionsWith(workload, nowMs, [['Evicted', true, reason, message]]);
  return { conditions, admissionChecks: resetChecks(workload, nowMs), unhealthyNodes: null };
}

/**
 * Releases the quota of a job whose pods are gone. This may take several status patches, and each call returns the next
 * patch. If `hold` is set, the Workload is put on hold. Otherwise, a single patch both frees the quota and requeues the
 * Workload, so that no newer Workload can take the quota in between.
 * @param hold why Kueue must not admit the Workload yet
 */
export function release(workload: Workload, hold: string | undefined, nowMs: number): object | undefined {
  const reservation: Update = ['QuotaReserved', false, hold ? 'OnHold' : 'Pending', hold ?? 'Waiting in the queue'];
  const isActive = workload.spec.active !== false;
  const admissionChecks = resetChecks(workload, nowMs);
  if (!hasQuota(workload)) {
    if (!isActive || isOnHold(workload) === (hold !== undefined)) return undefined;
    return { conditions: conditionsWith(workload, nowMs, [reservation]), admissionChecks };
  }
  const eviction = trueCondition(workload, 'Evicted');
  if (eviction === undefined) return hold === undefined ? undefined : evict(workload, 'Stopped', hold, nowMs);
  const awaited = awaitedEvictions.exec(eviction.reason)?.[0];
  const updates: Update[] = [
    reservation,
    ['Admitted', false, 'NoReservation', 'The workload has no reservation'],
    ['PodsReady', false, 'WaitForStart', 'The job has no pods'],
    ['Requeued', awaited === undefined, awaited ?? eviction.reason, eviction.message],
  ];
  const { accumulatedPastExecutionTimeSeconds: pastSeconds = 0 } = workload.status ?? {};
  const admittedMs = Date.parse(trueCondition(workload, 'Admitted')?.lastTransitionTime ?? timestamp(nowMs));
  const seconds = pastSeconds + Math.max(0, Math.floor((nowMs - admittedMs) / 1000));
  return {
    admission: null,
    reclaimablePods: null,
    admissionChecks,
    unhealthyNodes: null,
    // The DeactivationTarget condition tells Kueue to deactivate the Workload. Remove it from an inactive Workload.
    // Otherwise, if a user reactivated the Workload, Kueue would deactivate it again.
    conditions: conditionsWith(workload, nowMs, updates).filter(
      ({ type }) => isActive || type !== 'DeactivationTarget',
    ),
    // If the Workload has exceeded its maximum execution time, reset its accumulated time. The Workload then starts
    // from 0 seconds if a user reactivates it.
    accumulatedPastExecutionTimeSeconds: eviction.reason.endsWith('MaximumExecutionTimeExceeded') ? null : seconds,
  };
}

const requests = { first: 'Waiting for a replacement of a node', further: 'Waiting for another replacement of a node' };

/**
 * Asks Kueue to replace a node. Also sets a marker message on the QuotaReserved condition, and Kueue overwrites that
 * message when it answers. The marker is needed because Kueue may choose the same node again, which would leave no
 * other sign of an answer.
 */
export function replaceNode(workload: Workload, name: string, nowMs: number): object {
  const message = workload.status?.unhealthyNodes?.length ? requests.further : requests.first;
  const conditions = conditionsWith(workload, nowMs, [['QuotaReserved', true, 'QuotaReserved', message]]);
  return { conditions, unhealthyNodes: [{ name }] };
}

/**
 * Returns the kind of the {@link replaceNode} request that Kueue has not yet answered, or undefined if there is none.
 * The kind is 'further' if the Workload already listed an unhealthy node when the request was made.
 */
export function pendingRequest(workload: Workload): 'first' | 'further' | undefined {
  const { message } = trueCondition(workload, 'QuotaReserved') ?? {};
  return (['first', 'further'] as const).find((request) => requests[request] === message);
}

/** Updates the PodsReady condition. With `waitForPodsReady`, Kueue evicts a Workload that is not ready in time. */
export function podsReady(workload: Workload, isReady: boolean, nowMs: number): object | undefined {
  if (isReady === (trueCondition(workload, 'PodsReady') !== undefined)) return undefined;
  const hasRecovered = workloadCondition(workload, 'PodsReady')?.reason === 'WaitForRecovery';
  const update: Update = isReady
    ? ['PodsReady', true, hasRecovered ? 'Recovered' : 'Started', 'All pods are running']
    : ['PodsReady', false, 'WaitForRecovery', 'The job is restarting'];
  return { conditions: conditionsWith(workload, nowMs, [update]) };
}

/** Frees the quota of a finished job. */
export function finish(workload: Workload, status: TrainingJobStatus, nowMs: number): object | undefined {
  if (trueCondition(workload, 'Finished')) return undefined;
  const outcome = isTrue(status, 'Failed') ? 'Failed' : 'Succeeded';
  const message = conditionOf(status, outcome)?.message ?? '';
  return { conditions: conditionsWith(workload, nowMs, [['Finished', true, outcome, message]]) };
}

/** If a Workload is evicted with this reason, it stays on hold for a while, so that other jobs can go first. */
export const cannotStart = 'CannotStart';
