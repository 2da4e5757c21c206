import type { Backend } from '../backend.ts';
import { valueAt } from '../describe/column.ts';
import { badRequest, conflict, invalid, noSuchPath } from '../errors.ts';
import type { WriteRequest } from '../http/request.ts';
import { isObject, type Json, type JsonObject, type KubeObject } from '../kinds/object.ts';
import type { ResourceType } from '../kinds/resources.ts';
import { mergePatch } from '../patch/merge.ts';
import { patchDocument } from './patch.ts';
import { liveObject, updateObject } from './update.ts';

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
