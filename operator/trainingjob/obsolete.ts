import { controllerOf, keyOf } from '../kube/object.ts';
import type { Action } from './decision.ts';
import type { Caches, StoredJob } from './observe.ts';

/**
 * Whether to skip `action`, because the caches changed after it was planned. For example, the job was edited, or an
 * earlier write has reached the cache. Skipping is safe, because each of these changes triggers another reconcile.
 */
export function isObsolete(action: Action, job: StoredJob, { jobs, pods }: Pick<Caches, 'jobs' | 'pods'>): boolean {
  const { uid, generation, namespace = '' } = job.metadata;
  if (action.kind === 'deletePod') return pods.get(`${namespace}/${action.name}`) === undefined;
  if (action.kind === 'patchPod')
    return pods.get(`${namespace}/${action.name}`)?.metadata.resourceVersion !== action.patch.metadata?.resourceVersion;
  if (action.kind !== 'createPod') return false;
  const current = jobs.get(keyOf(job))?.metadata;
  if (current === undefined || current.deletionTimestamp !== undefined) return true;
  if (current.uid !== uid || current.generation !== generation) return true;
  const pod = pods.get(keyOf(action.pod));
  return pod !== undefined && controllerOf(pod)?.uid === uid;
}
