import { linkDown } from '@hayate/crds/exit-codes.ts';
import { groupAttemptOf, podAttemptOf, type Recovery } from '@hayate/crds/recovery.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import type { Pod } from '../kube/core.ts';
import { isTrue } from './conditions.ts';
import type { Job } from './desired/labels.ts';
import { type CauseClass, isCausedByService, type Termination, workerState } from './failure/diagnosis.ts';
import type { Observed } from './observe.ts';
import { hasCurrentConfig } from './spec-change.ts';
import { isImageTooFar } from './worker-image.ts';
import { attemptOf, indexOf } from './worker-pod.ts';

/*
 * Decides which pods to replace after a failure, and which pods keep running (the survivors). If a function returns
 * undefined instead of a `Recovery`, the next attempt recreates all pods.
 */

/** After more consecutive failures than this limit, all pods are recreated, since a surviving pod may be at fault. */
const maxConsecutiveFailures = 2;

/** Failure causes that do not point to one faulty pod, and so lead to recreating all pods. */
const groupCauses: ReadonlySet<CauseClass> = new Set<CauseClass>([
  'peerLost',
  'networkFailed',
  'startupTimeout',
  'credentials',
]);

/** Failure causes that a healthy worker reports when another worker has failed. */
const secondaryCauses: ReadonlySet<CauseClass> = new Set<CauseClass>([
  'peerLost',
  'allReduceTimeout',
  'networkFailed',
  'fenced',
]);

/** Whether the operator has decided to replace pods, and not all workers are ready again yet. */
export function isRecovering(status: TrainingJobStatus): boolean {
  return status.recovery !== undefined && !isTrue(status, 'Running');
}

/** Returns the indices of the workers that get a new pod in `attempt`. */
export function replacedIn(recovery: Recovery | undefined, attempt: number): number[] {
  return Object.entries(recovery?.podAttempts ?? {}).flatMap(([index, at]) => (at === attempt ? Number(index) : []));
}

export function recoveryAfter(observed: Observed, job: Job, cause: Termination): Recovery | undefined {
  const { status, pods } = observed;
  const earlierFailures = isTrue(status, 'Running') ? 0 : (status.recovery?.consecutiveFailures ?? Infinity);
  // Do not count failures caused by a service outage or a faulty node toward `maxConsecutiveFailures`. No surviving pod
  // is at fault, and recreating all pods would lose the in-memory snapshot of the training state.
  const failures = earlierFailures + (isCausedByService(cause) || cause.class === 'nodeUnfit' ? 0 : 1);
  const isLinkDown = cause.reason === linkDown;
  if (failures > maxConsecutiveFailures || (groupCauses.has(cause.class) && !isLinkDown)) return undefined;
  // If a node seems unreachable, replace all of its pods now. Otherwise only one of its pods would be replaced, because
  // the workers report only one failed rank. Kubernetes itself notices the lost node much later.
  const isCutOff = cause.node !== undefined && (cause.class === 'unresponsive' || isLinkDown);
  const isNodeSuspect = isCutOff && pods.some(({ spec }) => spec.nodeName !== cause.node);
  const isFaulty = ({ metadata, spec }: Pod) =>
    metadata.name === cause.pod || (isNodeSuspect && spec.nodeName === cause.node);
  const recovery = keepRunningPods({ ...observed, pods: pods.filter((pod) => !isFaulty(pod)) }, job);
  return recovery && { ...recovery, consecutiveFailures: failures };
}

/** If pods are about to be replaced, returns `status.recovery`, updated to also replace any newly failed pods. */
export function pendingRecovery(observed: Observed, job: Job): Recovery | undefined {
  return isPending(observed.status) ? keepRunningPods(observed, job) : undefined;
}

/**
 * Returns the failures of surviving pods, which are the pods that the next attempt was going to keep. A failure is
 * omitted if it is only a consequence of another worker's failure.
 */
export function survivorFailures({ status, pods, nowMs }: Observed): Termination[] {
  if (!isPending(status)) return [];
  return pods.flatMap((pod) => {
    const state = workerState(pod, nowMs);
    if (state.kind !== 'failed' || attemptOf(pod) !== podAttemptOf(status, indexOf(pod))) return [];
    const { termination } = state;
    // Ignore a deleted pod unless it was evicted. The operator itself deletes a surviving pod if the pod turns out to
    // be unable to join the next attempt.
    const isDeleted = pod.metadata.deletionTimestamp !== undefined && termination.class !== 'evicted';
    return isDeleted || secondaryCauses.has(termination.class) ? [] : termination;
  });
}

function isPending(status: TrainingJobStatus): boolean {
  return replacedIn(status.recovery, (status.attempt ?? 0) + 1).length > 0 && !isTrue(status, 'Suspended');
}

/**
 * Plans a recovery that keeps the running pods and replaces all other pods. A pending pod is replaced too, because its
 * config lists the surviving pods of an earlier attempt, and that list may be out of date.
 */
export function keepRunningPods({ status, pods, nowMs }: Observed, job: Job): Recovery | undefined {
  const { replicas } = job.spec.workers;
  if (job.spec.failurePolicy.restartStrategy === 'Recreate' || isImageTooFar(status, job)) return undefined;
  const members = pods.filter((pod) => attemptOf(pod) === podAttemptOf(status, indexOf(pod)));
  const byState = Map.groupBy(members, (pod) => workerState(pod, nowMs).kind);
  const survivors = (byState.get('running') ?? []).filter((pod) => pod.status?.podIP);
  if (survivors[0] === undefined || byState.has('succeeded') || !hasCurrentConfig(survivors[0], job)) return undefined;
  const kept = new Set(survivors.map(indexOf));
  const podAttempts = { ...status.recovery?.podAttempts };
  for (let index = 0; index < replicas; index++) if (!kept.has(index)) podAttempts[index] = (status.attempt ?? 0) + 1;
  return { consecutiveFailures: 1, ...status.recovery, groupAttempt: groupAttemptOf(status), podAttempts };
}
