import { isManagedExternally } from '@hayate/crds/managed-by.ts';
import type { TrainingJobStatus } from '@hayate/crds/trainingjob.ts';
import { type KubeObject, keyOf } from '../../kube/object.ts';
import type { Cache } from '../../kube/store.ts';
import { statusOf } from '../conditions.ts';

type JobWithStatus = KubeObject & { spec?: unknown; status?: unknown };
export type Shortage = NonNullable<NonNullable<TrainingJobStatus['scheduling']>['waitingFor']>;

/** Indexes the job cache by what each job waits for, so that {@link waitingJobs} need not scan all jobs. */
export function shortageIndex(job: JobWithStatus): string | undefined {
  const shortage = statusOf(job).scheduling?.waitingFor;
  if (shortage === undefined || job.metadata.deletionTimestamp || isManagedExternally(job.spec)) return undefined;
  return indexKey(shortage, job.metadata.namespace);
}

/** Returns the jobs that wait for `shortage`. For a quota shortage, returns only the jobs in `namespace`. */
export function waitingJobs<T extends JobWithStatus>(jobs: Cache<T>, shortage: Shortage, namespace?: string): T[] {
  return jobs.indexed(indexKey(shortage, namespace));
}

/** Whether `a` is older than `b`. Timestamps have a resolution of one second, so `namespace/name` breaks ties. */
export function isOlder(a: KubeObject, b: KubeObject): boolean {
  return `${a.metadata.creationTimestamp} ${keyOf(a)}` < `${b.metadata.creationTimestamp} ${keyOf(b)}`;
}

export function isBackingOff(job: JobWithStatus): boolean {
  return statusOf(job).restarts?.nextTime !== undefined;
}

/** Whether an elastic job waits for new nodes in order to grow, without using idle standby pods to reserve them. */
export function waitsToGrow(job: JobWithStatus): boolean {
  return statusOf(job).elastic?.nodeCapacity !== undefined;
}

export function hasPods(job: JobWithStatus): boolean {
  return (statusOf(job).replicas ?? 0) > 0;
}

const indexKey = (shortage: Shortage, namespace = '') => (shortage === 'Quota' ? `Quota/${namespace}` : shortage);
