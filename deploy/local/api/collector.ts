import type { OwnerReference } from '@hayate/crds/object-meta.ts';
import { type Backend, typeOfKey } from './backend.ts';
import type { KubeObject } from './kinds/object.ts';
import type { StoreEvent } from './store.ts';
import { deleteObject, foregroundFinalizer, withoutOwners } from './write/delete.ts';

const background = {
  propagation: 'Background',
  gracePeriodSeconds: undefined,
  uid: undefined,
  resourceVersion: undefined,
  dryRun: false,
} as const;

/**
 * Starts the garbage collector and returns a function that stops it. The collector runs asynchronously after writes. It
 * deletes objects whose owners are gone, completes foreground deletions and empties terminating namespaces.
 */
export function startCollector(backend: Backend): () => void {
  const events: StoreEvent[] = [];
  let scheduled: NodeJS.Immediate | undefined;
  const work = (): void => {
    scheduled = undefined;
    const namespaces = new Set<string>();
    for (const event of events.splice(0)) {
      const touched = handle(backend, event);
      if (touched !== undefined) namespaces.add(touched);
    }
    for (const namespace of namespaces) emptyNamespace(backend, namespace);
  };
  const stop = backend.store.listen((event) => {
    if (!concerns(event)) return;
    events.push(event);
    scheduled ??= setImmediate(work);
  });
  return () => {
    stop();
    if (scheduled !== undefined) clearImmediate(scheduled);
  };
}

function concerns(event: StoreEvent): boolean {
  const { metadata } = event.object;
  return event.type === 'DELETED' || metadata.deletionTimestamp !== undefined || metadata.ownerReferences !== undefined;
}

/** Handles one change in the store. If the change may affect a terminating namespace, returns that namespace. */
function handle(backend: Backend, event: StoreEvent): string | undefined {
  const { namespace, name, uid, ownerReferences = [] } = event.object.metadata;
  if (event.type === 'DELETED') {
    for (const { resource, object } of backend.store.dependentsOf(uid)) collect(backend, resource, object);
    for (const { uid } of ownerReferences) {
      const owner = backend.store.byUid(uid);
      if (owner !== undefined) endForeground(backend, owner.resource, owner.object);
    }
    return namespace;
  }
  const live = backend.store.get(event.resource, namespace, name);
  if (live === undefined || live.metadata.uid !== uid) return undefined;
  if (live.metadata.ownerReferences !== undefined && live.metadata.deletionTimestamp === undefined) {
    collect(backend, event.resource, live);
  }
  if (live.metadata.finalizers?.includes(foregroundFinalizer) && live.metadata.deletionTimestamp !== undefined) {
    for (const { resource, object } of backend.store.dependentsOf(uid)) remove(backend, resource, object);
    endForeground(backend, event.resource, live);
  }
  return event.resource === 'namespaces' && live.metadata.deletionTimestamp !== undefined ? name : undefined;
}

/** Deletes the object if all its owners are gone. Otherwise removes only its dangling owner references. */
function collect(backend: Backend, key: string, object: KubeObject): void {
  const gone = (ref: OwnerReference): boolean => !lives(backend, object, ref);
  const owners = object.metadata.ownerReferences ?? [];
  if (!owners.some(gone)) return;
  if (owners.every(gone)) remove(backend, key, object);
  else backend.store.put(key, withoutOwners(object, gone));
}

/** Whether the owner in `ref` exists. If this server does not serve the owner's kind, the result is true. */
function lives(backend: Backend, dependent: KubeObject, ref: OwnerReference): boolean {
  const group = ref.apiVersion.includes('/') ? ref.apiVersion.split('/')[0] : '';
  if (!backend.types.some((type) => type.group === group && type.kind === ref.kind)) return true;
  const owner = backend.store.byUid(ref.uid)?.object;
  if (owner === undefined) return false;
  return owner.metadata.namespace === undefined || owner.metadata.namespace === dependent.metadata.namespace;
}

function remove(backend: Backend, key: string, object: KubeObject): void {
  const type = typeOfKey(backend, key);
  const { namespace, name } = object.metadata;
  if (type === undefined || backend.store.get(key, namespace, name)?.metadata.uid !== object.metadata.uid) return;
  deleteObject(backend, { type, namespace, name }, background);
}

/** Removes the foreground finalizer once no dependent blocks the owner's deletion. */
function endForeground(backend: Backend, key: string, owner: KubeObject): void {
  const { finalizers = [], deletionTimestamp, uid } = owner.metadata;
  if (deletionTimestamp === undefined || !finalizers.includes(foregroundFinalizer)) return;
  const blocks = (object: KubeObject): boolean =>
    object.metadata.ownerReferences?.some((ref) => ref.uid === uid && ref.blockOwnerDeletion === true) === true;
  if (backend.store.dependentsOf(uid).some(({ object }) => blocks(object))) return;
  const { finalizers: _, ...metadata } = owner.metadata;
  const left = finalizers.filter((finalizer) => finalizer !== foregroundFinalizer);
  const next = { ...owner, metadata: left.length === 0 ? metadata : { ...metadata, finalizers: left } };
  if (left.length === 0 && (metadata.deletionGracePeriodSeconds ?? 0) === 0) backend.store.remove(key, next);
  else backend.store.put(key, next);
}

/** If the namespace is terminating, deletes its objects. Once no object is left, also deletes the namespace. */
function emptyNamespace(backend: Backend, namespace: string): void {
  const found = backend.store.get('namespaces', undefined, namespace);
  if (found?.metadata.deletionTimestamp === undefined) return;
  const contents = [...backend.store.everything()].filter(([, object]) => object.metadata.namespace === namespace);
  for (const [key, object] of contents) {
    if (object.metadata.deletionTimestamp === undefined) remove(backend, key, object);
  }
  const left = [...backend.store.everything()].some(([, object]) => object.metadata.namespace === namespace);
  if (left || (found.metadata.finalizers ?? []).length > 0) return;
  if (backend.store.get('namespaces', undefined, namespace) !== undefined) backend.store.remove('namespaces', found);
}
