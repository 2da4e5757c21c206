import { apiVersion, resource } from '@hayate/crds/trainingjob.ts';
import type { KubeClient } from '../kube/client.ts';
import { networkPolicyResource, podResource, serviceResource } from '../kube/core.ts';
import { ApiError, isAlreadyExists, isConflict, isNotFound } from '../kube/errors.ts';
import { kueueResources } from '../kube/kueue.ts';
import { controllerOf, type KubeObject, type Resource } from '../kube/object.ts';
import { slowStartBatches } from './batches.ts';
import type { Action, Patch } from './decision.ts';

export const jobResource: Resource = { group: resource.group, version: resource.version, plural: resource.plural };

export type Api = Pick<KubeClient, 'get' | 'create' | 'mergePatch' | 'patchStatus' | 'delete'>;

/**
 * Executes actions in {@link slowStartBatches}. If creating a pod fails, only the remaining pod creations are skipped.
 * Any other failure skips all later batches. The first error is returned instead of thrown, because the caller must
 * still write the status. Creating an existing object or deleting a missing object is not a failure. `shouldSkip` is
 * evaluated right before each batch.
 */
export async function execute(
  actions: readonly Action[],
  namespace: string,
  api: Api,
  signal: AbortSignal,
  shouldSkip: (action: Action) => boolean = () => false,
): Promise<ApiError | undefined> {
  let refusal: ApiError | undefined;
  for (const batch of slowStartBatches(actions)) {
    const createsPods = batch[0]?.kind === 'createPod';
    if (createsPods && refusal !== undefined) continue;
    if (signal.aborted) return new ApiError(0, 'Stopping', 'the operator is stopping');
    const requests = batch.filter((action) => !shouldSkip(action)).map((action) => perform(action, namespace, api));
    // Wait for all requests. A request that outlived this reconcile would race with the next reconcile.
    const failure = (await Promise.allSettled(requests)).find((result) => result.status === 'rejected');
    if (failure === undefined) continue;
    if (!(failure.reason instanceof ApiError)) throw failure.reason;
    if (!createsPods) return refusal ?? failure.reason;
    refusal = failure.reason;
  }
  return refusal;
}

async function perform(action: Action, namespace: string, api: Api): Promise<void> {
  switch (action.kind) {
    case 'createService':
      return create(serviceResource, action.service, api);
    case 'createPod':
      return create(podResource, action.pod, api);
    case 'createPodGroup':
      return createOnce(action.resource, action.podGroup, api);
    case 'createWorkload':
      return createOnce(kueueResources.workloads, action.workload, api);
    case 'patchWorkload':
      return patchIfCurrent(kueueResources.workloads, namespace, action, api);
    case 'deleteWorkload':
      return remove(kueueResources.workloads, namespace, action, api);
    case 'patchPod':
      return patchIfCurrent(podResource, namespace, action, api);
    case 'patchService':
      await api.mergePatch(serviceResource, namespace, action.name, action.patch);
      return;
    case 'createNetworkPolicy':
      return create(networkPolicyResource, action.policy, api);
    case 'patchNetworkPolicy':
      await api.mergePatch(networkPolicyResource, namespace, action.name, action.patch);
      return;
    case 'deletePod':
      // While Kueue is down, its webhook rejects pod patches. Ignore a failed patch, so that the pod is still deleted.
      if (action.patch) await api.mergePatch(podResource, namespace, action.name, action.patch).catch(() => undefined);
      return remove(podResource, namespace, action, api);
    case 'deleteJob':
      return remove(jobResource, namespace, action, api);
  }
}

/**
 * Creates an object unless it exists. An existing object is assumed to belong to this job. The name must therefore
 * derive from the job's UID.
 */
async function createOnce(kind: Resource, object: KubeObject, api: Api): Promise<void> {
  await api.create(kind, object).catch((error: unknown) => {
    if (!isAlreadyExists(error)) throw error;
  });
}

/** Applies a patch. A conflict is ignored, because the conflicting change triggers a reconcile that tries again. */
async function patchIfCurrent(
  kind: Resource,
  namespace: string,
  { name, patch, subresource, next }: { name: string; patch: object; subresource?: 'status'; next?: Patch | undefined },
  api: Api,
): Promise<void> {
  try {
    const { resourceVersion } = (await api.mergePatch(kind, namespace, name, patch, subresource)).metadata;
    if (next) await api.mergePatch(kind, namespace, name, { ...next, metadata: { ...next.metadata, resourceVersion } });
  } catch (error) {
    if (!isNotFound(error) && !isConflict(error)) throw error;
  }
}

async function create(kind: Resource, object: KubeObject, api: Api): Promise<void> {
  try {
    await api.create(kind, object);
  } catch (error) {
    if (!isAlreadyExists(error)) throw error;
    const { name, namespace = '' } = object.metadata;
    const what = `${kind.plural} ${namespace}/${name}`;
    const existing = await api.get(kind, namespace, name).catch((gone: unknown) => {
      if (!isNotFound(gone)) throw gone;
      throw new ApiError(409, 'Conflict', `${what} was deleted concurrently`, { cause: gone });
    });
    const expectedOwner = controllerOf(object);
    const owner = controllerOf(existing);
    if (owner?.uid === expectedOwner?.uid) return;
    if (owner?.apiVersion === apiVersion && owner.name === expectedOwner?.name) {
      throw new ApiError(409, 'Conflict', `${what} still belongs to a deleted job of the same name`, { cause: error });
    }
    const message = `${what} exists and belongs to something else; delete it or give the job another name`;
    throw new ApiError(422, 'NameTaken', message, { cause: error });
  }
}

async function remove(
  kind: Resource,
  namespace: string,
  { name, uid, graceSeconds }: { name: string; uid: string; graceSeconds?: number },
  api: Api,
) {
  const grace = graceSeconds === undefined ? {} : { gracePeriodSeconds: graceSeconds };
  try {
    await api.delete(kind, namespace, name, { uid, ...grace });
  } catch (error) {
    // 409 means that the UID precondition failed, so the original object is already gone.
    if (!isNotFound(error) && !isConflict(error)) throw error;
  }
}
