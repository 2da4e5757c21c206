/**
 * Keeps the Kueue quota of an elastic job equal to its number of workers. An admitted Workload can release quota
 * through `reclaimablePods`, but cannot gain any. Source: sigs.k8s.io/kueue v0.19, pkg/workload/workload.go.
 */
import { type KueueCaches, type LocalQueue, trueCondition, type Workload } from '../../kube/kueue.ts';
import { isBetweenAttempts, isTrue } from '../conditions.ts';
import type { Job } from '../desired/labels.ts';
import type { QueueOffer } from '../elastic/facts.ts';
import type { Observed } from '../observe.ts';
import { isAwaited } from '../removal.ts';
import { podSetName, workloadName } from './workload.ts';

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

/**
 * Whether the job wants more workers than Kueue admitted. If so, the job must go back into the queue, because an
 * admitted Workload cannot grow.
 */
export function hasOutgrown({ status }: Observed, job: Job, workload: Workload): boolean {
  return isTrue(status, 'Admitted') && admittedPods(workload) < job.spec.workers.replicas;
}

/** Returns a status patch that releases the Workload's surplus quota. Undefined while surplus pods still exist. */
export function reclaimSurplus(observed: Observed, job: Job, workload: Workload): object | undefined {
  const { replicas } = job.spec.workers;
  // If the Workload has only just been admitted, keep all its quota, because the job has not chosen its size yet.
  if (!isTrue(observed.status, 'Admitted') || admittedPods(workload) <= replicas) return undefined;
  if (observed.pods.filter((pod) => isAwaited(observed, pod, false)).length > replicas) return undefined;
  return { reclaimablePods: [{ name: podSetName, count: workload.spec.podSets[0]!.count - replicas }] };
}
