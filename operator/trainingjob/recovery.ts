import { linkDown } from '@hayate/crds/exit-codes.ts';
import { groupAttemptOf, podAttemptOf, type Recovery } from '@hayate/crds/recovery.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '../kube/core.ts';
import { isTrue } from './conditions.ts';
import type { Job } from './desired/labels.ts';
import type { Observed } from './observe.ts';
import { attemptOf, type CauseClass, indexOf, isCausedByOutage, type Termination, workerState } from './restart.ts';
import { hasCurrentConfig } from './spec-change.ts';

/*
 * Decides which pods the next attempt replaces. A result of undefined means that it recreates the group.
 */

/** After more failures during one recovery, all pods are recreated, because a survivor may be causing the failures. */
const maxConsecutiveFailures = 2;

/** These causes do not identify a faulty pod. */
const groupCauses: ReadonlySet<CauseClass> = new Set<CauseClass>([
  'peerLost',
  'networkFailed',
  'startupTimeout',
  'credentials',
]);

/** A survivor exits with these causes because another worker failed. */
const secondaryCauses: ReadonlySet<CauseClass> = new Set<CauseClass>([
  'peerLost',
  'allReduceTimeout',
  'networkFailed',
  'fenced',
]);

/** True from the decision to replace pods until all workers are ready again. */
export function isRecovering(status: TrainingJobStatus): boolean {
  return status.recovery !== undefined && !isTrue(status, 'Running');
}

/** Indices of the workers whose pods `attempt` replaces. */
export function replacedIn(recovery: Recovery | undefined, attempt: number): number[] {
  return Object.entries(recovery?.podAttempts ?? {}).flatMap(([index, at]) => (at === attempt ? Number(index) : []));
}

export function recoveryAfter(observed: Observed, job: Job, cause: Termination): Recovery | undefined {
  const { status, pods } = observed;
  const earlierFailures = isTrue(status, 'Running') ? 0 : (status.recovery?.consecutiveFailures ?? Infinity);
  // Outages and unfit nodes do not count. They are not a survivor's fault, and recreating all pods loses the snapshot.
  const failures = earlierFailures + (isCausedByOutage(cause) || cause.class === 'nodeUnfit' ? 0 : 1);
  const isLinkDown = cause.reason === linkDown;
  if (failures > maxConsecutiveFailures || (groupCauses.has(cause.class) && !isLinkDown)) return undefined;
  // If a node seems cut off, replace all its pods. Survivors blame only one rank, and Kubernetes notices much later.
  const isCutOff = cause.node !== undefined && (cause.class === 'unresponsive' || isLinkDown);
  const isNodeSuspect = isCutOff && pods.some(({ spec }) => spec.nodeName !== cause.node);
  const isFaulty = ({ metadata, spec }: Pod) =>
    metadata.name === cause.pod || (isNodeSuspect && spec.nodeName === cause.node);
  const recovery = keepRunningPods({ ...observed, pods: pods.filter((pod) => !isFaulty(pod)) }, job);
  return recovery && { ...recovery, consecutiveFailures: failures };
}

/** Between attempts: the recovery in the status, updated for pods that have failed since it was recorded. */
export function pendingRecovery(observed: Observed, job: Job): Recovery | undefined {
  return isPending(observed.status) ? keepRunningPods(observed, job) : undefined;
}

/** Between attempts: the failures of surviving pods, except those that another worker's failure has caused. */
export function survivorFailures({ status, pods, nowMs }: Observed): Termination[] {
  if (!isPending(status)) return [];
  return pods.flatMap((pod) => {
    const state = workerState(pod, nowMs);
    if (state.kind !== 'failed' || attemptOf(pod) !== podAttemptOf(status, indexOf(pod))) return [];
    const { termination } = state;
    // Ignore deleted pods, because the operator itself deletes the survivors that turn out to be unable to rejoin.
    const isDeleted = pod.metadata.deletionTimestamp !== undefined && termination.class !== 'evicted';
    return isDeleted || secondaryCauses.has(termination.class) ? [] : termination;
  });
}

function isPending(status: TrainingJobStatus): boolean {
  return replacedIn(status.recovery, (status.attempt ?? 0) + 1).length > 0 && !isTrue(status, 'Suspended');
}

/** Keeps the running pods and replaces all others. Even an unstarted pod goes, as its list of survivors is stale. */
export function keepRunningPods({ status, pods, nowMs }: Observed, job: Job): Recovery | undefined {
  const { replicas } = job.spec.workers;
  if (job.spec.failurePolicy.restartStrategy === 'Recreate') return undefined;
  const members = pods.filter((pod) => attemptOf(pod) === podAttemptOf(status, indexOf(pod)));
  const byState = Map.groupBy(members, (pod) => workerState(pod, nowMs).kind);
  const survivors = (byState.get('running') ?? []).filter((pod) => pod.status?.podIP);
  if (survivors[0] === undefined || byState.has('succeeded') || !hasCurrentConfig(survivors[0], job)) return undefined;
  const kept = new Set(survivors.map(indexOf));
  const podAttempts = { ...status.recovery?.podAttempts };
  for (let index = 0; index < replicas; index++) if (!kept.has(index)) podAttempts[index] = (status.attempt ?? 0) + 1;
  return { consecutiveFailures: 1, ...status.recovery, groupAttempt: groupAttemptOf(status), podAttempts };
}
