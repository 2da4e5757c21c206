import { checkValid, readObject, withDefaults } from '../admission.ts';
import { type Backend, storeKey } from '../backend.ts';
import { valueAt } from '../describe/table.ts';
import { badRequest, conflict, invalid, noSuchPath, notFound, notImplemented } from '../errors.ts';
import type { WriteRequest } from '../http/request.ts';
import { updatedMetadata } from '../kinds/metadata.ts';
import { isObject, type Json, type JsonObject, jsonEqual, type KubeObject } from '../kinds/object.ts';
import type { ResourceType } from '../kinds/resources.ts';
import { jsonPatch } from '../patch/json.ts';
import { mergePatch } from '../patch/merge.ts';
import { createObject, hasGeneration } from './create.ts';

/** Returns the stored object that the request targets. Throws 404. */
export function liveObject(backend: Backend, request: Pick<WriteRequest, 'type' | 'namespace' | 'name'>): KubeObject {
  const { type, namespace, name = '' } = request;
  const live = backend.store.get(storeKey(type), namespace, name);
  if (live === undefined) throw notFound(type, name);
  return live;
}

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

/** Returns the new object, with defaults applied. Only /status can change the status. Throws 422 if invalid. */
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
  // A binding sets a pod's nodeName, which validation against the old object would reject as a change to an immutable
  // field. So validate a binding without the old object.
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

/** Returns the accepted patch media types. Only core kinds support strategic merge patch. */
export function patchTypes(type: ResourceType): string[] {
  return [
    'application/json-patch+json',
    'application/merge-patch+json',
    ...(type.schema === undefined ? ['application/strategic-merge-patch+json'] : []),
    'application/apply-patch+yaml',
  ];
}

export function patchObject(backend: Backend, request: WriteRequest, mediaType: string, body: Json): KubeObject {
  const live = liveObject(backend, request);
  const document = live as unknown as JsonObject;
  const patched = patchDocument(document, mediaType, body);
  if (!isObject(patched)) throw badRequest('the patch leaves no object');
  return updateObject(backend, request, live, readObject(preparePatched(patched, live, body), request));
}

export function patchDocument(document: JsonObject, mediaType: string, body: Json): Json {
  if (mediaType === 'application/json-patch+json') return jsonPatch(document, body);
  if (!isObject(body)) throw badRequest('the body of a merge patch must be one object');
  if (mediaType !== 'application/merge-patch+json' && isStrategic(body))
    throw notImplemented('lists are not merged here; use kubectl patch --type merge, or kubectl apply --server-side');
  return mergePatch(document, body);
}

/**
 * Whether a patch has lists or `$` directives, and so needs a strategic merge. kubectl labels every patch of a core
 * kind as strategic, but a patch without lists and directives can be applied as a plain merge patch.
 */
function isStrategic(patch: Json): boolean {
  if (!isObject(patch)) return Array.isArray(patch);
  return Object.entries(patch).some(([field, value]) => field.startsWith('$') || isStrategic(value));
}

/** Completes the metadata of a patched object. A conflict is possible only if the patch sets a resourceVersion. */
function preparePatched(patched: JsonObject, live: KubeObject, body: Json): JsonObject {
  const metadata = isObject(patched['metadata']) ? patched['metadata'] : {};
  // If the patch removed `uid` or `creationTimestamp`, restore them.
  const { uid, creationTimestamp } = live.metadata;
  const kept = { uid: uid ?? null, creationTimestamp: creationTimestamp ?? null, ...metadata } as JsonObject;
  const named = isObject(body) && isObject(body['metadata']) ? body['metadata']['resourceVersion'] : undefined;
  if (named === '' || named === null) delete kept['resourceVersion'];
  return { ...patched, metadata: { name: live.metadata.name, ...kept } };
}

/**
 * Implements server-side apply without field ownership. Creates or replaces the object, and never reports a field
 * conflict. Existing finalizers are kept, because they come from controllers and not from the applied manifest.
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

/** Returns the Scale subresource: desired replicas, current replicas and selector. Throws 404. */
export function scaleOf(type: ResourceType, object: KubeObject): JsonObject {
  const paths = type.scale;
  if (paths === undefined) throw noSuchPath();
  const { name, namespace, uid, resourceVersion, creationTimestamp } = object.metadata;
  const number = (path: string): number => {
    const value = valueAt(object, path);
    return typeof value === 'number' ? value : 0;
  };
  const selector = paths.labelSelectorPath === undefined ? undefined : valueAt(object, paths.labelSelectorPath);
  const metadata = { name, namespace, uid, resourceVersion, creationTimestamp } as unknown as JsonObject;
  return {
    kind: 'Scale',
    apiVersion: 'autoscaling/v1',
    metadata,
    spec: { replicas: number(paths.specReplicasPath) },
    status: {
      replicas: number(paths.statusReplicasPath),
      ...(typeof selector === 'string' ? { selector } : {}),
    },
  };
}

/** PUT or PATCH of /scale. Only spec.replicas changes the object. Throws 400, 404, 409 and 422. */
export function scaleObject(
  backend: Backend,
  request: WriteRequest,
  change: { mediaType: string | undefined; body: Json },
): JsonObject {
  const live = liveObject(backend, request);
  const paths = request.type.scale;
  const before = scaleOf(request.type, live);
  const after = change.mediaType === undefined ? change.body : patchDocument(before, change.mediaType, change.body);
  if (paths === undefined || !isObject(after)) throw badRequest('the body of the request must be a Scale');
  const metadata = isObject(after['metadata']) ? after['metadata'] : {};
  const { name, resourceVersion } = live.metadata;
  const seen = metadata['resourceVersion'];
  if (typeof seen === 'string' && seen !== '' && seen !== resourceVersion) throw conflict(request.type, name);
  const replicas = isObject(after['spec']) ? (after['spec']['replicas'] ?? 0) : 0;
  if (typeof replicas !== 'number' || !Number.isInteger(replicas) || replicas < 0) {
    const message = `Invalid value: ${JSON.stringify(replicas)}: should be a non-negative integer`;
    const cause = { reason: 'FieldValueInvalid', message, field: 'spec.replicas' };
    throw invalid({ group: 'autoscaling', plural: 'scales', kind: 'Scale' }, name, [cause]);
  }
  const path = paths.specReplicasPath.split('.').filter((field) => field !== '');
  const patch = path.reduceRight<Json>((inner, field) => ({ [field]: inner }), replicas);
  const wanted = mergePatch(live as unknown as JsonObject, patch);
  return scaleOf(request.type, updateObject(backend, request, live, wanted as unknown as KubeObject));
}

/** Handles POST pods/binding. A pod can be bound only once. Throws 400, 404 or 409. */
export function bindPod(backend: Backend, request: WriteRequest, body: Json): JsonObject {
  const target = isObject(body) && isObject(body['target']) ? body['target'] : {};
  const node = target['name'];
  if (typeof node !== 'string' || node === '') throw badRequest('a Binding needs target.name, the node of the pod');
  const live = liveObject(backend, request);
  const spec = isObject(live['spec']) ? live['spec'] : {};
  const bound = spec['nodeName'];
  if (typeof bound === 'string' && bound !== '') {
    throw conflict(
      request.type,
      live.metadata.name,
      `pod ${live.metadata.name} is already assigned to node "${bound}"`,
    );
  }
  updateObject(backend, request, live, { ...live, spec: { ...spec, nodeName: node } });
  return { kind: 'Status', apiVersion: 'v1', metadata: {}, status: 'Success', code: 201 };
}
