/**
 * Keeps the quota of an elastic job equal to its size. An admission can shrink, through `reclaimablePods`, but never
 * grow. Source: sigs.k8s.io/kueue v0.19, pkg/workload/workload.go.
 */
import { type KueueCaches, type LocalQueue, trueCondition, type Workload } from '../../kube/kueue.ts';
import { isBetweenAttempts, isTrue } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import type { QueueOffer } from '../elastic/facts.ts';
import type { Observed } from '../observe.ts';
import { isAwaited } from '../removal.ts';
import { podSetName, workloadName } from './workload.ts';

/** The number of pods for which the Workload holds quota. */
function admittedPods({ spec, status }: Workload): number {
  const { count } = spec.podSets[0]!;
  const unclaimed = count - (status?.reclaimablePods?.[0]?.count ?? 0);
  return Math.min(status?.admission?.podSetAssignments[0]?.count ?? count, unclaimed);
}

/** How many pods Kueue has newly admitted for an elastic job, and whether other Workloads wait for the same quota. */
export function offerOfQueue({ identity, status }: Observed, { workloads, localQueues }: KueueCaches): QueueOffer {
  const workload = workloads.store.get(`${identity.namespace}/${workloadName(identity)}`);
  const isNew = workload !== undefined && !isTrue(status, 'Admitted') && isBetweenAttempts(status);
  const sharesQuota = ({ spec }: LocalQueue) => spec?.clusterQueue === workload?.status?.admission?.clusterQueue;
  return {
    admitted: isNew ? trueCondition(workload, 'Admitted') && admittedPods(workload) : undefined,
    isContended: () => localQueues.store.list().some((queue) => sharesQuota(queue) && queue.status?.pendingWorkloads),
  };
}

/** Whether the job has decided on a larger size than its admission allows, and so has to queue again. */
export function hasOutgrown({ status }: Observed, job: Job, workload: Workload): boolean {
  return isTrue(status, 'Admitted') && admittedPods(workload) < job.spec.workers.replicas;
}

/** A patch of the Workload's status that frees the quota beyond the job's size, once its pods no longer use it. */
export function reclaimSurplus(observed: Observed, job: Job, workload: Workload): object | undefined {
  const { replicas } = job.spec.workers;
  // Keep all quota of a new admission, because the job has not chosen its size yet.
  if (!isTrue(observed.status, 'Admitted') || admittedPods(workload) <= replicas) return undefined;
  if (observed.pods.filter((pod) => isAwaited(observed, job, pod, false)).length > replicas) return undefined;
  return { reclaimablePods: [{ name: podSetName, count: workload.spec.podSets[0]!.count - replicas }] };
}
