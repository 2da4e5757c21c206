import type { KubeClient, Page } from './client.ts';
import { type Clock, sleep } from './clock.ts';
import { ApiError, isGone } from './errors.ts';
import type { KubeObject, Resource } from './object.ts';
import { nextState, type ReflectorInput, type ReflectorState } from './reflector-state.ts';
import { type Change, Store } from './store.ts';

export interface ReflectorOptions<T extends KubeObject> {
  client: Pick<KubeClient, 'list' | 'watch'>;
  resource: Resource;
  namespace: string | undefined;
  labelSelector?: string;
  indexOf?: (object: T) => string | undefined;
  /** Removes unneeded fields from an object before it is stored, to save memory. */
  trim?: (object: T) => T;
  /** Objects per list request. A whole page is in memory before `trim` sees it. Defaults to 500, as in client-go. */
  pageSize?: number;
  clock: Clock;
  random: () => number;
  /** A hook for metrics. Called for every list request, watch request and 410 Gone response. */
  onRound?: (kind: 'list' | 'watch' | 'gone') => void;
  /** Called after each successful list request, and whenever the server accepts a watch request. */
  onResponse?: () => void;
  /** Called for every error. The reflector retries automatically. */
  onError: (error: unknown) => void;
  /** A watch that receives nothing for this long times out. The server sends a bookmark about once per minute. */
  idleMs?: number;
}

/**
 * Keeps a {@link Store} in sync with one resource, using a paginated list followed by watches with bookmarks. After a
 * failure it backs off and then resumes the watch or relists.
 */
export class Reflector<T extends KubeObject> {
  readonly store: Store<T>;
  readonly #options: ReflectorOptions<T>;
  readonly #stop = new AbortController();
  readonly #handlers: ((change: Change<T>) => void)[] = [];
  readonly #synced = Promise.withResolvers<void>();
  #state: ReflectorState = { kind: 'Empty' };
  #running: Promise<void> | undefined;
  #hasSynced = false;

  constructor(options: ReflectorOptions<T>) {
    this.#options = options;
    this.store = new Store(options.indexOf);
  }

  get state(): ReflectorState {
    return this.#state;
  }

  get synced(): boolean {
    return this.#hasSynced;
  }

  /** Calls `handler` for every later change. If a handler throws, `onError` is called, and other handlers still run. */
  onChange(handler: (change: Change<T>) => void): void {
    this.#handlers.push(handler);
  }

  start(): void {
    this.#running ??= this.#run();
  }

  /** Resolves once the store holds the result of the first list request, or once the reflector is closed. */
  waitForSync(): Promise<void> {
    return this.#synced.promise;
  }

  async close(): Promise<void> {
    this.#step({ kind: 'closed' });
    this.#stop.abort();
    await this.#running;
    this.#synced.resolve();
  }

  #step(input: ReflectorInput): void {
    this.#state = nextState(this.#state, input);
  }

  async #run(): Promise<void> {
    this.#step({ kind: 'started' });
    for (let state = this.#state; state.kind !== 'Closed'; state = this.#state) {
      switch (state.kind) {
        case 'Listing':
          await this.#guard(() => this.#list());
          break;
        case 'Watching':
          await this.#guard(() => this.#watch(state.resourceVersion));
          break;
        case 'Backoff':
          await sleep(this.#options.clock, state.delayMs * (0.75 + this.#options.random() / 2), this.#stop.signal);
          this.#step({ kind: 'waited' });
          break;
        case 'Empty':
          return;
      }
    }
  }

  async #guard(round: () => Promise<void>): Promise<void> {
    try {
      await round();
    } catch (error) {
      if (this.#stop.signal.aborted) return;
      const gone = isGone(error);
      if (gone) this.#options.onRound?.('gone');
      else this.#report(error);
      const known = error instanceof ApiError ? error : undefined;
      const relist = gone || known === undefined || known.reason === 'BadWatchLine';
      this.#step({ kind: 'failed', relist, retryAfterMs: known?.retryAfterMs });
    }
  }

  async #list(): Promise<void> {
    this.#options.onRound?.('list');
    const objects: T[] = [];
    let continueToken: string | undefined;
    let resourceVersion: string;
    do {
      const page = await this.#trimmedPage(continueToken);
      for (const object of page.items) objects.push(object);
      ({ continueToken, resourceVersion } = page);
    } while (continueToken !== undefined);
    this.#options.onResponse?.();
    // Replace the store's contents only after the last page, so that readers never see a partial list.
    if (this.#stop.signal.aborted) return;
    this.#emit(this.store.replace(objects));
    this.#hasSynced = true;
    this.#synced.resolve();
    this.#step({ kind: 'listed', resourceVersion });
  }

  /** Trims before it returns. A variable in the caller's loop would keep the whole page alive during the next one. */
  async #trimmedPage(continueToken: string | undefined): Promise<Page<T>> {
    const { client, resource, namespace, labelSelector, pageSize = 500 } = this.#options;
    const { signal } = this.#stop;
    const page = await client.list<T>(resource, { namespace, labelSelector, limit: pageSize, continueToken, signal });
    return { ...page, items: page.items.map((object) => this.#trim(object)) };
  }

  async #watch(resourceVersion: string): Promise<void> {
    const { client, resource, namespace, labelSelector, clock, random, idleMs } = this.#options;
    this.#options.onRound?.('watch');
    const startedMs = clock.monotonicMs();
    const events = client.watch<T>(resource, {
      namespace,
      labelSelector,
      resourceVersion,
      timeoutSeconds: Math.round(300 * (1 + random())),
      idleMs: idleMs ?? 90_000,
      onOpen: () => this.#options.onResponse?.(),
      signal: this.#stop.signal,
    });
    for await (const event of events) {
      if (event.type === 'DELETED') this.#emit(this.store.remove(this.#trim(event.object)));
      else if (event.type !== 'BOOKMARK') this.#emit(this.store.put(this.#trim(event.object)));
      const version = event.object.metadata.resourceVersion;
      if (version !== undefined) this.#step({ kind: 'advanced', resourceVersion: version });
    }
    this.#step({ kind: 'ended', watchedMs: clock.monotonicMs() - startedMs });
  }

  #trim(object: T): T {
    return stripManagedFields(this.#options.trim?.(object) ?? object);
  }

  #report(error: unknown): void {
    try {
      this.#options.onError(error);
    } catch {
      // A failing error handler must not stop the reflector.
    }
  }

  #emit(changes: Change<T>[]): void {
    for (const change of changes) {
      for (const handler of this.#handlers) {
        try {
          handler(change);
        } catch (error) {
          this.#report(error);
        }
      }
    }
  }
}

/** Drops `managedFields`, which no controller reads. This field accounts for about half of an object's size. */
function stripManagedFields<T extends KubeObject>(object: T): T {
  const metadata: Record<string, unknown> = { ...object.metadata };
  delete metadata['managedFields'];
  return { ...object, metadata };
}
