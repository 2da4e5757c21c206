import type { Clock } from '../../kube/clock.ts';
import type { Pod } from '../../kube/core.ts';
import { keyOf } from '../../kube/object.ts';
import type { KeyedQueue } from '../../kube/queue.ts';
import type { Reflector } from '../../kube/reflector.ts';
import { isResizing, isTrue, statusOf } from '../conditions.ts';
import { hasPods, isBackingOff, isOlder, shortageIndex, waitingJobs, waitsToGrow } from '../gang/waiting-jobs.ts';
import type { StoredJob } from '../observe.ts';
import { isGrowingInQueue } from '../other-jobs.ts';
import { isActive } from './membership.ts';

/**
 * When a pod ends, the jobs that wait for ResourceQuota retry one after another, at this interval. The first delay lets
 * the quota controller recount. Each later delay lets one job create its pods before the next job retries.
 */
const quotaStaggerMs = 500;
/** When a pod ends, only this many waiting jobs are requeued, oldest first. Younger jobs still retry periodically. */
const maxQuotaWakeUps = 8;

/**
 * Requeues the jobs that are waiting for quota or nodes. A requeue happens when a pod ends, or when another job starts
 * or stops waiting. Such events do not change a waiting job's own objects, so the job would otherwise not be
 * reconciled.
 */
export function wakeWaitingJobs(
  jobs: Reflector<StoredJob>,
  pods: Reflector<Pod>,
  queue: KeyedQueue,
  clock: Pick<Clock, 'nowMs'>,
): void {
  const retryQuota = (namespace: string | undefined) => {
    const waiting = waitingJobs(jobs.store, 'Quota', namespace).filter((job) => !isBackingOff(job));
    const oldest = waiting.sort((a, b) => (isOlder(a, b) ? -1 : 1)).slice(0, maxQuotaWakeUps);
    for (const [position, job] of oldest.entries()) queue.addAfter(keyOf(job), (position + 1) * quotaStaggerMs);
    // The quota controller may not have recounted yet. Reset the oldest job's backoff, so that it retries again soon.
    if (oldest[0] !== undefined) queue.forget(keyOf(oldest[0]));
  };
  jobs.onChange((change) => {
    if (change.kind !== 'update') return;
    const before = shortageIndex(change.before);
    const after = shortageIndex(change.object);
    if (before === after) return;
    if (after !== undefined) requeueJobsThatMayYield(jobs, queue);
    // A job has stopped waiting for quota, so some quota may be left for the next job.
    else if (before !== 'Nodes') retryQuota(change.object.metadata.namespace);
  });
  // A job that resizes waits until the other elastic jobs have withdrawn their pending standby pods.
  jobs.onChange((change) => {
    if (change.kind !== 'update' || isResizing(statusOf(change.before)) || !isResizing(statusOf(change.object))) return;
    for (const job of jobs.store.list()) if (isTrue(statusOf(job), 'ReducedSize')) queue.add(keyOf(job));
  });
  // Jobs in Kueue grow one at a time, so the next job may grow once a growing job trains again or is deleted.
  jobs.onChange((change) => {
    const nowMs = clock.nowMs();
    const wasGrowing = isGrowingInQueue(change.kind === 'update' ? change.before : change.object, nowMs);
    const isGrowing = change.kind !== 'delete' && isGrowingInQueue(change.object, nowMs);
    if (wasGrowing && !isGrowing) requeueJobsWaitingToGrow(jobs, queue);
  });
  pods.onChange(({ kind, object: pod }) => {
    if (kind === 'delete' || !isActive(pod)) retryQuota(pod.metadata.namespace);
  });
}

export function requeueJobsWaitingToGrow(jobs: Reflector<StoredJob>, queue: Pick<KeyedQueue, 'add'>): void {
  for (const job of jobs.store.list()) if (waitsToGrow(job)) queue.add(keyOf(job));
}

/** Requeues the waiting jobs that have pods, since they may now have to release their pods for another job. */
export function requeueJobsThatMayYield(jobs: Reflector<StoredJob>, queue: Pick<KeyedQueue, 'add'>): void {
  for (const job of jobs.store.list()) if (shortageIndex(job) !== undefined && hasPods(job)) queue.add(keyOf(job));
}
