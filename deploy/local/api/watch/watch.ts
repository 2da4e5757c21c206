import { type Backend, storeKey } from '../backend.ts';
import { expired, StatusError } from '../errors.ts';
import { booleanParameter, integerParameter, type ResourceTarget } from '../http/request.ts';
import type { KubeObject } from '../kinds/object.ts';
import type { StoreEvent } from '../store.ts';
import { selection } from './selectors.ts';

export type WatchLine =
  | { type: 'ADDED' | 'MODIFIED' | 'DELETED'; object: KubeObject }
  | { type: 'BOOKMARK'; version: string; endsInitialEvents: boolean }
  | { type: 'ERROR'; status: object };

/** The destination of a watch, normally an HTTP response. */
export interface WatchSink {
  /** Returns false to signal backpressure. The watch then pauses until {@link Watch.resume} is called. */
  write(line: WatchLine): boolean;
  end(): void;
}

export interface Watch {
  /** Call when the client has read everything written so far. */
  resume: () => void;
  stop: () => void;
}

export interface WatchPlan {
  bookmarks: boolean;
  /** Undefined means no timeout. */
  timeoutMs: number | undefined;
  /** The resource version to resume from. If undefined, the watch first sends all existing objects. */
  since: number | 'now' | undefined;
  /** Whether to send a bookmark event after all existing objects have been sent. */
  marksInitialEvents: boolean;
  inView: (object: KubeObject) => boolean;
}

/** Reads the options of a watch. Throws 400 and 422. */
export function planWatch(target: ResourceTarget, query: URLSearchParams): WatchPlan {
  const bookmarks = booleanParameter(query, 'allowWatchBookmarks');
  const initial = query.get('sendInitialEvents');
  const match = query.get('resourceVersionMatch');
  if (initial !== null && match !== 'NotOlderThan')
    throw invalidOptions(
      'resourceVersionMatch: Forbidden: sendInitialEvents requires setting resourceVersionMatch to NotOlderThan',
    );
  if (initial === null && match !== null)
    throw invalidOptions(
      'resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided',
    );
  const version = integerParameter(query, 'resourceVersion') ?? 0;
  const wantsInitial = initial === null ? version === 0 : booleanParameter(query, 'sendInitialEvents');
  const seconds = integerParameter(query, 'timeoutSeconds') ?? 0;
  const selected = selection(query, target.type);
  const { namespace, name } = target;
  const firstVersion = version === 0 ? 'now' : version;
  return {
    bookmarks,
    timeoutMs: seconds === 0 ? undefined : Math.min(seconds * 1000, 2 ** 31 - 1),
    since: wantsInitial ? undefined : firstVersion,
    marksInitialEvents: initial !== null && wantsInitial && bookmarks,
    inView: (object) =>
      (namespace === undefined || object.metadata.namespace === namespace) &&
      (name === undefined || object.metadata.name === name) &&
      selected(object),
  };
}

function invalidOptions(cause: string): StatusError {
  return new StatusError(422, 'Invalid', `ListOptions.meta.k8s.io "" is invalid: ${cause}`);
}

/**
 * Streams changes to `sink` until the watch is stopped or times out. Events are not buffered for a slow client. When
 * the client is ready again, the watch reads the missed events from the store's history. If these events have been
 * compacted, the watch fails with 410.
 */
export function startWatch(
  backend: Backend,
  target: ResourceTarget,
  plan: WatchPlan,
  sink: WatchSink,
  bookmarkMs: number,
): Watch {
  const { store } = backend;
  const resource = storeKey(target.type);
  const timers: NodeJS.Timeout[] = [];
  let live = true;
  let ready = true;
  let unlisten: (() => void) | undefined;
  /** The objects that existed when the watch started and have not been sent yet. */
  const initial = plan.since === undefined ? store.list(resource, target.namespace).filter(plan.inView).values() : [];
  let marksEnd = plan.marksInitialEvents;
  /** Changes up to this resource version have been sent, or are already reflected in `initial`. */
  let version = typeof plan.since === 'number' ? plan.since : store.version;

  const stop = (): void => {
    if (!live) return;
    live = false;
    unlisten?.();
    for (const timer of timers) clearTimeout(timer);
    sink.end();
  };
  const write = (line: WatchLine): void => {
    ready = sink.write(line);
  };
  const bookmark = (endsInitialEvents: boolean): void =>
    write({ type: 'BOOKMARK', version: String(version), endsInitialEvents });
  const writeNext = (): void => {
    for (const object of initial) {
      write({ type: 'ADDED', object });
      if (!ready) return;
    }
    if (marksEnd) bookmark(true);
    marksEnd = false;
    for (const event of store.since(version)) {
      if (!ready) return;
      version = event.version;
      const line = event.resource === resource ? lineOf(event, plan.inView) : undefined;
      if (line !== undefined) write(line);
    }
  };
  const resume = (): void => {
    if (!live) return;
    try {
      if (ready) writeNext();
      // The client has fallen behind the compacted history. End the watch, so that the client relists.
      else if (version < store.floor) throw expired(version, store.floor);
    } catch (error) {
      if (!(error instanceof StatusError)) throw error;
      write({ type: 'ERROR', status: error.toStatus() });
      stop();
    }
  };

  resume();
  if (live) {
    unlisten = store.listen(resume);
    if (plan.bookmarks) timers.push(setInterval(() => ready && bookmark(false), bookmarkMs));
    if (plan.timeoutMs !== undefined) timers.push(setTimeout(stop, plan.timeoutMs));
  }
  return {
    stop,
    resume: () => {
      ready = true;
      resume();
    },
  };
}

/**
 * Converts a store event to a watch event. If an object stops matching the watch's selector, the event is DELETED. If
 * an object starts matching, the event is ADDED.
 */
function lineOf(event: StoreEvent, inView: (object: KubeObject) => boolean): WatchLine | undefined {
  const before = event.old !== undefined && inView(event.old);
  const after = event.type !== 'DELETED' && inView(event.object);
  if (before && after) return { type: 'MODIFIED', object: event.object };
  if (after) return { type: 'ADDED', object: event.object };
  if (!before || event.old === undefined) return undefined;
  // If the object no longer matches the selector, send its previous state with the new resource version.
  const { resourceVersion } = event.object.metadata;
  const last = { ...event.old, metadata: { ...event.old.metadata, resourceVersion: resourceVersion! } };
  return { type: 'DELETED', object: event.type === 'DELETED' ? event.object : last };
}
