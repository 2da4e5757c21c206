import { expired, StatusError, tooLarge } from './errors.ts';
import { type Extent, extentOf, type KubeObject, maxDepth } from './kinds/object.ts';

/** etcd's default request size limit. */
const maxObjectBytes = 1.5 * 1024 * 1024;
/** Average heap overhead per JSON value. */
const valueOverheadBytes = 64;

/** A change to an object. A watch uses `old` to tell whether the object has started or stopped matching a selector. */
export interface StoreEvent {
  type: 'ADDED' | 'MODIFIED' | 'DELETED';
  /** Key of the resource, for example `pods` or `trainingjobs.hayate.dev`. */
  resource: string;
  version: number;
  /** The object after the change. For DELETED, this is its last state, with the resource version of the deletion. */
  object: KubeObject;
  old?: KubeObject;
}

/** The size limits of a store. Byte limits apply to the estimated heap usage. */
export interface StoreLimits {
  /** The maximum number of events in the watch history. */
  logEvents: number;
  logBytes: number;
  storedBytes: number;
}

/** Called after every change, in order of versions. */
export type StoreListener = (event: StoreEvent) => void;

/**
 * The in-memory object store. All resources share one resource version counter. A bounded history of changes supports
 * resuming watches. Stored objects are immutable.
 */
export class Store {
  readonly #objects = new Map<string, Map<string, KubeObject>>();
  readonly #byUid = new Map<string, { resource: string; object: KubeObject }>();
  /** Maps an owner's UID to the UIDs of its dependents. */
  readonly #dependents = new Map<string, Set<string>>();
  readonly #bytes = new WeakMap<KubeObject, number>();
  readonly #listeners = new Set<StoreListener>();
  readonly #limits: StoreLimits;
  #storedBytes = 0;
  #log: StoreEvent[] = [];
  #logBytes = 0;
  #version: number;
  #floor: number;
  /** Uncommitted writes of {@link atomically}. */
  #pending: StoreEvent[] | undefined;

  /**
   * @param firstVersion the initial resource version. Pass the current Unix time in ms. After a server restart, any
   *   resource version that a client still holds is then lower than `firstVersion`, and counts as expired.
   */
  constructor(firstVersion: number, limits: StoreLimits) {
    this.#version = firstVersion;
    this.#floor = firstVersion;
    this.#limits = limits;
  }

  get version(): number {
    return this.#version;
  }

  /** The oldest resource version that a watch can resume from. Earlier changes have been dropped from the history. */
  get floor(): number {
    return this.#floor;
  }

  get(resource: string, namespace: string | undefined, name: string): KubeObject | undefined {
    return this.#objects.get(resource)?.get(keyOf(namespace, name));
  }

  byUid(uid: string): { resource: string; object: KubeObject } | undefined {
    return this.#byUid.get(uid);
  }

  /** Lists objects sorted by namespace and name. Without `namespace`, lists all namespaces. */
  list(resource: string, namespace?: string): KubeObject[] {
    return sorted(this.#objects.get(resource) ?? [], namespace);
  }

  dependentsOf(uid: string | undefined): { resource: string; object: KubeObject }[] {
    return [...(this.#dependents.get(uid ?? '') ?? [])].flatMap((dependent) => this.#byUid.get(dependent) ?? []);
  }

  *everything(): Generator<[resource: string, object: KubeObject]> {
    for (const [resource, objects] of this.#objects) for (const object of objects.values()) yield [resource, object];
  }

  /** Returns the changes after `version`, oldest first. Throws 410 if `version` was compacted or is in the future. */
  since(version: number): StoreEvent[] {
    if (version < this.#floor || version > this.#version) throw expired(version, this.#floor);
    // Versions are consecutive, so a version maps directly to an index in the history.
    return this.#log.slice(version - this.#floor);
  }

  /** Runs `work` as a transaction. If `work` throws, its writes are discarded. Reads see only committed data. */
  atomically<T>(work: () => T): T {
    const version = this.#version;
    const pending: StoreEvent[] = [];
    this.#pending = pending;
    let result: T;
    try {
      result = work();
    } catch (error) {
      this.#version = version;
      throw error;
    } finally {
      this.#pending = undefined;
    }
    for (const event of pending) this.#take(event);
    return result;
  }

  /**
   * Like {@link put}, but enforces the size limits for client writes. Throws 413 if the object is too large. Throws 500
   * if the store is full, as Kubernetes does when etcd is full.
   */
  putBounded(resource: string, object: KubeObject): KubeObject {
    const extent = extentOf(object, { bytes: maxObjectBytes, depth: maxDepth });
    if (extent.bytes > maxObjectBytes) {
      throw tooLarge(`the object is too large to be stored: limit is ${maxObjectBytes} bytes`);
    }
    if (extent.depth > maxDepth) throw tooLarge(`the object is nested deeper than ${maxDepth} levels`);
    const old = this.get(resource, object.metadata.namespace, object.metadata.name);
    const growth = memoryOf(extent) - (old === undefined ? 0 : this.#sizeOf(old));
    if (growth > 0 && this.#storedBytes + growth > this.#limits.storedBytes) {
      throw new StatusError(500, 'InternalError', 'the store is full: delete objects that are not needed any more');
    }
    return this.#put(resource, object, extent);
  }

  /** Creates or replaces an object with the next resource version. Returns the stored object. */
  put(resource: string, object: KubeObject): KubeObject {
    return this.#put(resource, object, extentOf(object, { bytes: Number.POSITIVE_INFINITY, depth: maxDepth }));
  }

  #put(resource: string, object: KubeObject, extent: Extent): KubeObject {
    const old = this.get(resource, object.metadata.namespace, object.metadata.name);
    const stored = this.#stamp(object);
    this.#bytes.set(stored, memoryOf(extent));
    const event = { resource, version: this.#version, object: stored };
    this.#write(old === undefined ? { type: 'ADDED', ...event } : { type: 'MODIFIED', ...event, old });
    return stored;
  }

  /** Removes an object. The DELETED event contains `object` as the last state, with a new resource version. */
  remove(resource: string, object: KubeObject): KubeObject {
    const old = this.get(resource, object.metadata.namespace, object.metadata.name);
    if (old === undefined) return object;
    const last = this.#stamp(object);
    this.#bytes.set(last, this.#sizeOf(old));
    this.#write({ type: 'DELETED', resource, version: this.#version, object: last, old });
    return last;
  }

  /** Subscribes to all changes. Returns a function that unsubscribes. */
  listen(listener: StoreListener): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  #stamp(object: KubeObject): KubeObject {
    this.#version += 1;
    return { ...object, metadata: { ...object.metadata, resourceVersion: String(this.#version) } };
  }

  #sizeOf(object: KubeObject): number {
    return this.#bytes.get(object) ?? 0;
  }

  #write(event: StoreEvent): void {
    if (this.#pending === undefined) this.#take(event);
    else this.#pending.push(event);
  }

  #take(event: StoreEvent): void {
    const { type, resource, object, old } = event;
    const key = keyOf(object.metadata.namespace, object.metadata.name);
    if (old !== undefined) this.#forget(old);
    if (type === 'DELETED') this.#objects.get(resource)?.delete(key);
    else {
      const objects = this.#objects.get(resource) ?? new Map();
      this.#objects.set(resource, objects.set(key, object));
      this.#remember(resource, object);
    }
    this.#append(event);
    for (const listener of this.#listeners) listener(event);
  }

  #remember(resource: string, object: KubeObject): void {
    const { uid, ownerReferences = [] } = object.metadata;
    this.#storedBytes += this.#sizeOf(object);
    if (uid === undefined) return;
    this.#byUid.set(uid, { resource, object });
    for (const owner of ownerReferences) {
      const dependents = this.#dependents.get(owner.uid);
      if (dependents === undefined) this.#dependents.set(owner.uid, new Set([uid]));
      else dependents.add(uid);
    }
  }

  #forget(object: KubeObject): void {
    const { uid, ownerReferences = [] } = object.metadata;
    this.#storedBytes -= this.#sizeOf(object);
    if (uid === undefined) return;
    this.#byUid.delete(uid);
    for (const owner of ownerReferences) {
      const dependents = this.#dependents.get(owner.uid);
      dependents?.delete(uid);
      if (dependents?.size === 0) this.#dependents.delete(owner.uid);
    }
  }

  #append(event: StoreEvent): void {
    const { logEvents, logBytes } = this.#limits;
    this.#log.push(event);
    this.#logBytes += this.#sizeOf(event.object);
    if (this.#log.length <= logEvents * 2 && this.#logBytes <= logBytes) return;
    // Evicting half of the history at a time keeps appends amortized O(1).
    let dropped = 0;
    while (this.#log.length - dropped > logEvents || this.#logBytes > logBytes / 2) {
      const oldest = this.#log[dropped];
      if (oldest === undefined) break;
      this.#logBytes -= this.#sizeOf(oldest.object);
      this.#floor = oldest.version;
      dropped += 1;
    }
    this.#log = this.#log.slice(dropped);
  }
}

/** Estimate of the memory that a value takes, in bytes. */
function memoryOf({ bytes, values }: Extent): number {
  return bytes + values * valueOverheadBytes;
}

/** The key of an object. These keys sort in the same order as etcd's. */
function keyOf(namespace: string | undefined, name: string): string {
  return `${namespace ?? ''}/${name}`;
}

function sorted(objects: Iterable<[key: string, object: KubeObject]>, namespace: string | undefined): KubeObject[] {
  const found = [...objects].filter(([, o]) => namespace === undefined || o.metadata.namespace === namespace);
  return found.sort(([a], [b]) => (a < b ? -1 : 1)).map(([, object]) => object);
}
