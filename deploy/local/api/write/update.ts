import { checkValid, readObject, withDefaults } from '../admission.ts';
import { type Backend, storeKey } from '../backend.ts';
import { badRequest, conflict, invalid, notFound } from '../errors.ts';
import type { WriteRequest } from '../http/request.ts';
import { updatedMetadata } from '../kinds/metadata.ts';
import { type Json, jsonEqual, type KubeObject } from '../kinds/object.ts';
import { hasGeneration } from './create.ts';

/** Returns the stored object that the request targets. Throws 404. */
export function liveObject(backend: Backend, request: Pick<WriteRequest, 'type' | 'namespace' | 'name'>): KubeObject {
  const { type, namespace, name = '' } = request;
  const live = backend.store.get(storeKey(type), namespace, name);
  if (live === undefined) throw notFound(type, name);
  return live;
}

/** PUT: the body replaces the object, or its status. */
export function replaceObject(backend: Backend, request: WriteRequest, body: Json): KubeObject {
  const wanted = readObject(body, request);
  const live = liveObject(backend, request);
  if (wanted.metadata.resourceVersion === undefined && request.type.schema !== undefined) {
    const message = 'Invalid value: 0: must be specified for an update';
    throw invalid(request.type, live.metadata.name, [
      { reason: 'FieldValueInvalid', message, field: 'metadata.resourceVersion' },
    ]);
  }
  return updateObject(backend, request, live, wanted);
}

/** The update path shared by all writes. */
export function updateObject(
  backend: Backend,
  request: WriteRequest,
  live: KubeObject,
  wanted: KubeObject,
): KubeObject {
  checkIdentity(request, live, wanted);
  return storeNext(backend, request, live, nextObject(request, live, wanted));
}

function checkIdentity(request: WriteRequest, live: KubeObject, wanted: KubeObject): void {
  const { type } = request;
  const { name, namespace, uid, resourceVersion } = wanted.metadata;
  if (name !== live.metadata.name) {
    throw badRequest(`the name of the object (${name}) does not match the name on the URL (${live.metadata.name})`);
  }
  if (namespace !== undefined && namespace !== live.metadata.namespace) {
    throw badRequest(
      `the namespace of the object (${namespace}) does not match the namespace on the request (${live.metadata.namespace})`,
    );
  }
  if (uid !== undefined && uid !== live.metadata.uid) {
    throw conflict(
      type,
      name,
      `Precondition failed: UID in precondition: ${uid}, UID in object meta: ${live.metadata.uid}`,
    );
  }
  if (resourceVersion !== undefined && resourceVersion !== live.metadata.resourceVersion) throw conflict(type, name);
}

/** Returns the defaulted and validated result of the write. Only /status can change the status. Throws 422. */
function nextObject(request: WriteRequest, live: KubeObject, wanted: KubeObject): KubeObject {
  const { type, subresource } = request;
  const ofStatus = subresource === 'status';
  const { status: liveStatus, ...liveRest } = live;
  const { status: wantedStatus, ...wantedRest } = wanted;
  const status = ofStatus || !type.status ? wantedStatus : liveStatus;
  const candidate = withDefaults(type, {
    ...(ofStatus ? liveRest : { ...wantedRest, metadata: updatedMetadata(live.metadata, wanted.metadata) }),
    ...(status === undefined ? {} : { status }),
  });
  const held = new Set(live.metadata.finalizers);
  const added = (candidate.metadata.finalizers ?? []).filter((finalizer) => !held.has(finalizer));
  if (live.metadata.deletionTimestamp !== undefined && added.length > 0) {
    const names = added.map((f) => JSON.stringify(f)).join(', ');
    const message = `Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers []string{${names}}`;
    throw invalid(type, live.metadata.name, [{ reason: 'FieldValueForbidden', message, field: 'metadata.finalizers' }]);
  }
  // Only a binding may change an immutable pod field.
  checkValid(type, candidate, subresource === 'binding' ? undefined : live);
  if (!hasGeneration(type) || jsonEqual(desiredState(candidate), desiredState(live))) return candidate;
  return { ...candidate, metadata: { ...candidate.metadata, generation: (live.metadata.generation ?? 0) + 1 } };
}

/** The fields whose changes increment the generation: all but metadata and status. */
function desiredState(object: KubeObject): object {
  const { metadata: _, status: __, ...rest } = object;
  return rest;
}

/** Stores the new state if it differs. If the object is being deleted and has no finalizers left, removes it. */
function storeNext(backend: Backend, request: WriteRequest, live: KubeObject, next: KubeObject): KubeObject {
  const key = storeKey(request.type);
  if (jsonEqual(next, live)) return live;
  if (request.dryRun) return next;
  const { deletionTimestamp, finalizers = [], deletionGracePeriodSeconds = 0 } = next.metadata;
  if (
    deletionTimestamp !== undefined &&
    finalizers.length === 0 &&
    deletionGracePeriodSeconds === 0 &&
    request.type.plural !== 'namespaces'
  ) {
    return backend.store.remove(key, next);
  }
  return backend.store.putBounded(key, next);
}
