import { timestamp } from '@hayate/crds/object-meta.ts';
import { hasEnded, type Pod } from '../kube/core.ts';
import { type DesiredCondition } from './conditions.ts';
import { type DeletePod, type Plan, type Wait, withRequeue } from './decision.ts';
import type { Job } from './desired/labels.ts';
import { hasSilentKubelet } from './failure/lost-nodes.ts';
import type { Observed } from './observe.ts';
import { attemptOf, hasRun, indexOf, isGracefulStop } from './restart.ts';
import { scheduledMs } from './startup.ts';

export type WithFailurePolicy = { spec: Pick<Job['spec'], 'failurePolicy'> };

export interface Removal {
  actions: DeletePod[];
  requeueAfterMs?: number;
  /** Condition that reports the first pod that is stuck terminating. */
  overdue?: DesiredCondition;
}

/**
 * Deletes each pod gracefully, once. A pod on a lost node stays Terminating forever, because no kubelet confirms its
 * termination. It is force-deleted `failurePolicy.forceDeleteAfterSeconds` after its grace period, although its process
 * may still be running.
 */
export function removePods(observed: Observed, job: WithFailurePolicy, pods: readonly Pod[]): Removal {
  const removal: Removal = { actions: [] };
  const forceAfterMs = job.spec.failurePolicy.forceDeleteAfterSeconds * 1000;
  for (const pod of pods) {
    if (isTerminated(pod)) continue;
    const { name, uid = '', deletionTimestamp, deletionGracePeriodSeconds = 0, finalizers = [] } = pod.metadata;
    // A terminating pod is deleted again to shorten a useless grace period, during which it holds quota and volumes.
    const grace = graceSeconds(observed, pod);
    const isGraceUseless = hasSilentKubelet(pod, observed.nodes) || !hasRun(pod);
    if (deletionTimestamp === undefined || (isGraceUseless && (grace ?? Infinity) < deletionGracePeriodSeconds)) {
      removal.actions.push({ kind: 'deletePod', name, uid, ...(grace === undefined ? {} : { graceSeconds: grace }) });
      continue;
    }
    const dueMs = Date.parse(deletionTimestamp);
    const leftMs = untilForceDeletionMs(pod, forceAfterMs, observed.timeLeft);
    const overdueMs = forceAfterMs - leftMs;
    if (overdueMs > confirmationMs && mayBlock(observed, pod))
      removal.overdue ??= overdue(pod, dueMs, dueMs + forceAfterMs);
    if (leftMs <= 0 && finalizers.length === 0) removal.actions.push({ kind: 'deletePod', name, uid, graceSeconds: 0 });
    if (leftMs <= 0) continue;
    // Requeue at the next of three moments: new pods stop waiting, the pod is reported, the pod is force-deleted.
    const nextMs = Math.min(...[1 - overdueMs, confirmationMs + 1 - overdueMs, leftMs].filter((ms) => ms > 0));
    removal.requeueAfterMs = Math.min(removal.requeueAfterMs ?? Infinity, nextMs);
  }
  return removal;
}

export const isTerminating = ({ metadata }: Pod) => metadata.deletionTimestamp !== undefined;

/** Force-deletes a deleted job's pods that are stuck on a lost node, where they would keep holding their volumes. */
export function deleteOrphans(observed: Observed, plan: Plan): Plan {
  const terminating = observed.orphans.filter(isTerminating);
  if (observed.job === undefined || terminating.length === 0) return plan;
  const { actions, requeueAfterMs } = removePods(observed, observed.job, terminating);
  const amended = { ...plan, actions: [...plan.actions, ...actions] };
  return requeueAfterMs === undefined ? amended : withRequeue(amended, requeueAfterMs);
}

/** Describes the wait for a terminating pod that blocks new pods. See {@link isAwaited}. */
export function waitForEnd({ timeLeft }: Observed, job: WithFailurePolicy, pod: Pod): Wait {
  const forceAfterMs = job.spec.failurePolicy.forceDeleteAfterSeconds * 1000;
  const leftMs = isTerminating(pod) ? untilForceDeletionMs(pod, forceAfterMs, timeLeft) - forceAfterMs + 1 : 0;
  return {
    for: 'Pod',
    message: `the pods of attempt ${attemptOf(pod)} may use their grace period to terminate`,
    leftMs,
  };
}

/** A kubelet kills a worker at the end of its grace period, and takes some seconds to confirm that. */
const confirmationMs = 10_000;

/** Whether a pod that is stuck terminating may block new pods. A pod on a lost node blocks them only by its volumes. */
function mayBlock({ nodes }: Observed, pod: Pod): boolean {
  const hasClaim = pod.spec.volumes?.some(({ persistentVolumeClaim }) => persistentVolumeClaim !== undefined) === true;
  return hasClaim || !hasSilentKubelet(pod, nodes);
}

/** After a failure, the other workers need about 4 s to notice it, agree on its cause and exit. */
const shortGraceSeconds = 5;
/** With a grace period of zero, the pod would vanish before its devices are free, and the next pod be rejected. */
const minGraceSeconds = 1;
/** Kubernetes' default grace period. */
const usualGraceSeconds = 30;

/** The grace period with which to delete a pod that has nothing to save. Undefined to use the pod's own period. */
function graceSeconds({ status, nodes }: Observed, pod: Pod): number | undefined {
  const own = pod.spec.terminationGracePeriodSeconds ?? usualGraceSeconds;
  const failure = status.failures?.find((each) => each.attempt === status.attempt || each.pod === pod.metadata.name);
  if (!hasRun(pod)) return Math.min(minGraceSeconds, own);
  // Neither a crash nor a lost node leaves a checkpoint to save.
  const hasCrashed = failure !== undefined && !isGracefulStop(failure);
  if (hasCrashed || hasSilentKubelet(pod, nodes)) return Math.min(shortGraceSeconds, own);
  // A worker that is still starting has nothing to save either, so it gets at most the default grace period. Without
  // access to Nodes, the same goes for any unready worker, because it may be on a lost node.
  const containers = pod.status?.containerStatuses ?? [];
  const maySave = containers.some(({ ready, started }) => ready || (started === true && nodes !== undefined));
  return !maySave && own > usualGraceSeconds ? usualGraceSeconds : undefined;
}

function untilForceDeletionMs({ metadata }: Pod, forceAfterMs: number, timeLeft: Observed['timeLeft']): number {
  const { name, deletionTimestamp = '', deletionGracePeriodSeconds = 0 } = metadata;
  const graceMs = deletionGracePeriodSeconds * 1000;
  return timeLeft(`end of ${name}`, graceMs + forceAfterMs, Date.parse(deletionTimestamp) - graceMs);
}

/**
 * Whether new pods wait for this pod of an earlier attempt. They wait for rank 0's final checkpoint and for the
 * resources that a new group needs, but at most for the pod's grace period, since fencing makes an overlap safe.
 */
export function isAwaited(
  { timeLeft, nodes }: Observed,
  job: WithFailurePolicy,
  pod: Pod,
  isReplacement: boolean,
): boolean {
  if (pod.metadata.deletionTimestamp === undefined) return true;
  const forceAfterMs = job.spec.failurePolicy.forceDeleteAfterSeconds * 1000;
  if (isTerminated(pod) || untilForceDeletionMs(pod, forceAfterMs, timeLeft) < forceAfterMs) return false;
  if (hasSilentKubelet(pod, nodes)) return false;
  return !isReplacement || (indexOf(pod) === 0 && pod.status?.phase === 'Running');
}

/**
 * True if a deleted pod has terminated or was never scheduled, and is held only by finalizers. New workers need not
 * wait for it.
 */
function isTerminated(pod: Pod): boolean {
  const { deletionTimestamp, finalizers = [] } = pod.metadata;
  if (deletionTimestamp === undefined || finalizers.length === 0) return false;
  return hasEnded(pod) || scheduledMs(pod) === undefined;
}

function overdue({ metadata, spec }: Pod, dueMs: number, forceMs: number): DesiredCondition {
  const { name, finalizers = [] } = metadata;
  const next =
    finalizers.length > 0
      ? `its finalizers ${finalizers.join(', ')} block its deletion`
      : `it will be force-deleted at ${timestamp(forceMs)} (failurePolicy.forceDeleteAfterSeconds)`;
  const message = `${name} on node ${spec.nodeName ?? 'unknown'} should have terminated by ${timestamp(dueMs)}; ${next}`;
  return { type: 'Running', status: false, reason: 'PodTerminating', message };
}
