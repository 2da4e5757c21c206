import { maxNamespaceJobs, type NamespaceJobs } from '@hayate/crds/worker-config.ts';
import type { Cache } from '../kube/store.ts';
import type { Job } from './desired/labels.ts';
import type { StoredJob } from './observe.ts';

/**
 * Lists the jobs in a job's namespace. Workers have no API access, so rank 0 needs the list to identify checkpoints of
 * deleted jobs. Returns undefined, which disables that cleanup, if the cluster UID is unknown or the list is too long
 * for a pod's environment.
 */
export function namespaceJobsOf(
  { namespace, uid }: Pick<Job, 'namespace' | 'uid'>,
  jobs: Cache<StoredJob>,
  clusterUid: string | undefined,
): NamespaceJobs | undefined {
  const all = jobs.list().filter(({ metadata }) => metadata.namespace === namespace);
  const createdTime = all.find(({ metadata }) => metadata.uid === uid)?.metadata.creationTimestamp;
  if (clusterUid === undefined || createdTime === undefined || all.length > maxNamespaceJobs) return undefined;
  return { clusterUid, createdTime, jobUids: all.flatMap(({ metadata }) => metadata.uid ?? []) };
}
