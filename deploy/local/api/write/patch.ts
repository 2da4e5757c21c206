import { readObject } from '../admission.ts';
import { type Backend, storeKey } from '../backend.ts';
import { badRequest, invalid, notImplemented } from '../errors.ts';
import type { WriteRequest } from '../http/request.ts';
import { isObject, type Json, type JsonObject, type KubeObject } from '../kinds/object.ts';
import type { ResourceType } from '../kinds/resources.ts';
import { jsonPatch } from '../patch/json.ts';
import { mergePatch } from '../patch/merge.ts';
import { createObject } from './create.ts';
import { liveObject, updateObject } from './update.ts';

/** Returns the accepted patch media types. Only core kinds support strategic merge patch. */
export function patchTypes(type: ResourceType): string[] {
  return [
    'application/json-patch+json',
    'application/merge-patch+json',
    ...(type.schema === undefined ? ['application/strategic-merge-patch+json'] : []),
    'application/apply-patch+yaml',
  ];
}

/** Handles PATCH, except server-side apply. */
export function patchObject(backend: Backend, request: WriteRequest, mediaType: string, body: Json): KubeObject {
  const live = liveObject(backend, request);
  const document = live as unknown as JsonObject;
  const patched = patchDocument(document, mediaType, body);
  if (!isObject(patched)) throw badRequest('the patch leaves no object');
  return updateObject(backend, request, live, readObject(unversioned(patched, live, body), request));
}

/** Applies a JSON, merge or strategic merge patch. */
export function patchDocument(document: JsonObject, mediaType: string, body: Json): Json {
  if (mediaType === 'application/json-patch+json') return jsonPatch(document, body);
  if (!isObject(body)) throw badRequest('the body of a merge patch must be one object');
  if (mediaType !== 'application/merge-patch+json' && isStrategic(body))
    throw notImplemented('lists are not merged here; use kubectl patch --type merge, or kubectl apply --server-side');
  return mergePatch(document, body);
}

/**
 * kubectl sends a strategic merge patch for any change of a core kind. Without lists and `$` directives, as for the
 * data of a ConfigMap or Secret, that is a merge patch.
 */
function isStrategic(patch: Json): boolean {
  if (!isObject(patch)) return Array.isArray(patch);
  return Object.entries(patch).some(([field, value]) => field.startsWith('$') || isStrategic(value));
}

/** Prepares a patched object for the update. The update is unconditional unless the patch has a resourceVersion. */
function unversioned(patched: JsonObject, live: KubeObject, body: Json): JsonObject {
  const metadata = isObject(patched['metadata']) ? patched['metadata'] : {};
  // Restore server-set fields that the patch removed.
  const { uid, creationTimestamp } = live.metadata;
  const kept = { uid: uid ?? null, creationTimestamp: creationTimestamp ?? null, ...metadata } as JsonObject;
  const named = isObject(body) && isObject(body['metadata']) ? body['metadata']['resourceVersion'] : undefined;
  if (named === '' || named === null) delete kept['resourceVersion'];
  return { ...patched, metadata: { name: live.metadata.name, ...kept } };
}

/**
 * Server-side apply without field ownership: creates the object or replaces it, and never reports a conflict. Existing
 * finalizers stay, since controllers add them.
 */
export function applyObject(
  backend: Backend,
  request: WriteRequest,
  body: Json,
  managerGiven: boolean,
): { object: KubeObject; created: boolean } {
  if (!managerGiven) {
    const options = { group: 'meta.k8s.io', plural: 'patchoptions', kind: 'PatchOptions' };
    const message = 'Required value: is required for apply patch';
    throw invalid(options, '', [{ reason: 'FieldValueRequired', message, field: 'fieldManager' }]);
  }
  const { type, namespace, name = '' } = request;
  const read = readObject(body, request);
  if (read.metadata.name !== '' && read.metadata.name !== name) {
    throw badRequest(`the name of the object (${read.metadata.name}) does not match the name on the URL (${name})`);
  }
  const wanted: KubeObject = { ...read, metadata: { ...read.metadata, name } };
  const live = backend.store.get(storeKey(type), namespace, name);
  if (live === undefined && request.subresource === undefined)
    return { object: createObject(backend, request, wanted as unknown as Json), created: true };
  const existing = liveObject(backend, request);
  const finalizers = [...new Set([...(existing.metadata.finalizers ?? []), ...(read.metadata.finalizers ?? [])])];
  const replacement = { ...wanted, metadata: { ...wanted.metadata, finalizers } };
  return { object: updateObject(backend, request, existing, replacement), created: false };
}
