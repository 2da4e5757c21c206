import type { Pod } from '../../kube/core.ts';
import { keyOf } from '../../kube/object.ts';
import type { KeyedQueue } from '../../kube/queue.ts';
import type { Reflector } from '../../kube/reflector.ts';
import { hasPods, isBackingOff, isOlder, shortageIndex, waitingJobs } from '../gang/waiting-jobs.ts';
import type { StoredJob } from '../observe.ts';
import { isActive } from './membership.ts';

/** Time for the quota controller to recount, and then for each job to create its pods before the next one tries. */
const quotaStaggerMs = 500;
/** Younger jobs find free quota at their periodic retry. */
const maxQuotaWakeUps = 8;

/** Requeues waiting jobs after the changes of other jobs that concern them. */
export function wakeWaitingJobs(jobs: Reflector<StoredJob>, pods: Reflector<Pod>, queue: KeyedQueue): void {
  jobs.onChange((change) => {
    const shortage = shortageIndex(change.object);
    if (change.kind !== 'update' || shortage === undefined || shortage === shortageIndex(change.before)) return;
    for (const job of jobs.store.list()) if (shortageIndex(job) !== undefined && hasPods(job)) queue.add(keyOf(job));
  });
  pods.onChange(({ kind, object: pod }) => {
    if (kind !== 'delete' && isActive(pod)) return;
    const waiting = waitingJobs(jobs.store, 'Quota', pod.metadata.namespace).filter((job) => !isBackingOff(job));
    const oldest = waiting.sort((a, b) => (isOlder(a, b) ? -1 : 1)).slice(0, maxQuotaWakeUps);
    for (const [position, job] of oldest.entries()) queue.addAfter(keyOf(job), (position + 1) * quotaStaggerMs);
    // The oldest job retries quickly, in case the quota controller lags.
    if (oldest[0] !== undefined) queue.forget(keyOf(oldest[0]));
  });
}
