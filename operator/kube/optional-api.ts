import { ApiError } from './errors.ts';
import type { KubeObject } from './object.ts';
import { Reflector, type ReflectorOptions } from './reflector.ts';
import type { Cache, Change } from './store.ts';

type Availability = 'served' | 'missing' | 'forbidden';

/** A cache for an API that may be missing from the cluster. `store` is current only while the API is served. */
export interface OptionalCache<T extends KubeObject = KubeObject> {
  readonly availability: Availability;
  readonly store: Cache<T>;
}

/** Watches an API that may be installed or removed at any time. While the API is missing, the watch is retried. */
export class OptionalApi<T extends KubeObject = KubeObject> implements OptionalCache<T> {
  readonly #reflector: Reflector<T>;
  readonly #responded = Promise.withResolvers<void>();
  #availability: Availability = 'missing';

  /** `onChange` receives each change to an object. It is also called, with no argument, when `availability` changes. */
  constructor(options: Omit<ReflectorOptions<T>, 'onResponse'>, onChange: (change?: Change<T>) => void) {
    const set = (availability: Availability) => {
      const hasChanged = availability !== this.#availability;
      this.#availability = availability;
      if (hasChanged) onChange();
    };
    this.#reflector = new Reflector({
      ...options,
      onResponse: () => set('served'),
      onError: (error) => {
        const code = error instanceof ApiError ? error.code : 0;
        if (code === 404) set('missing');
        else if (code === 403) set('forbidden');
        else options.onError(error);
        this.#responded.resolve();
      },
    });
    this.#reflector.onChange(onChange);
  }

  get availability(): Availability {
    return this.#availability;
  }

  get synced(): boolean {
    return this.#reflector.synced;
  }

  get store(): Cache<T> {
    return this.#reflector.store;
  }

  /** Resolves after the first list request, even if it fails. Otherwise a broken API would delay unrelated jobs. */
  start(): Promise<void> {
    this.#reflector.start();
    return Promise.race([this.#responded.promise, this.#reflector.waitForSync()]);
  }

  close(): Promise<void> {
    return this.#reflector.close();
  }
}
