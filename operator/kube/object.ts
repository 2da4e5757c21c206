import type { ObjectMeta, OwnerReference } from '@hayate/crds/object-meta.ts';

/** Any Kubernetes object. It is kept as raw JSON so that unknown fields are preserved. */
export interface KubeObject {
  apiVersion?: string;
  kind?: string;
  metadata: ObjectMeta;
}

/** A group, version and resource. The core group is ''. */
export interface Resource {
  group: string;
  version: string;
  plural: string;
}

/** The `namespace/name` key used by queues and caches. */
export function keyOf(object: KubeObject): string {
  return `${object.metadata.namespace ?? ''}/${object.metadata.name}`;
}

export function namespaceOfKey(key: string): string {
  return key.split('/', 1)[0]!;
}

export function controllerOf(object: KubeObject): OwnerReference | undefined {
  return object.metadata.ownerReferences?.find((owner) => owner.controller === true);
}

/** Returns the escaped URL path of a collection, of an object, or of an object's subresource. */
export function pathOf(
  resource: Resource,
  namespace: string | undefined,
  name?: string,
  subresource?: 'status' | 'binding' | 'log' | 'proxy',
): string {
  const parts = resource.group === '' ? ['api'] : ['apis', resource.group];
  parts.push(resource.version);
  if (namespace !== undefined) parts.push('namespaces', namespace);
  parts.push(resource.plural);
  if (name !== undefined) parts.push(name);
  if (subresource !== undefined) parts.push(subresource);
  return parts.map((part) => `/${encodeURIComponent(part)}`).join('');
}
