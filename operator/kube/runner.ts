import type { Clock } from './clock.ts';
import { ApiError } from './errors.ts';
import { KeyedQueue } from './queue.ts';

/** Result of a reconcile. If no field is set, the object is reconciled again only when it changes. */
export interface Outcome {
  requeueAfterMs?: number | undefined;
  /** Set if an API call failed. The key is retried with backoff, or after `requeueAfterMs` if that is sooner. */
  failure?: ApiError | undefined;
}

export type Reconcile = (key: string, signal: AbortSignal) => Promise<Outcome>;

export const reconcileResults = ['success', 'requeue_after', 'error'] as const;
export type ReconcileResult = (typeof reconcileResults)[number];

/** Metrics hooks of a runner. The names follow controller-runtime. */
export interface RunnerObserver {
  reconciled(result: ReconcileResult, seconds: number): void;
  added(): void;
  retried(): void;
  active(change: 1 | -1): void;
  failed(key: string, error: unknown): void;
}

export interface RunnerOptions {
  reconcile: Reconcile;
  clock: Clock;
  observer: RunnerObserver;
  /** How many reconciles may run at a time, in total and for one namespace. */
  concurrency: number;
  concurrencyPerNamespace: number;
}

/** A controller: takes keys from its queue and reconciles them until it is closed. Failures are retried later. */
export class Runner {
  readonly queue: KeyedQueue;
  readonly #options: RunnerOptions;
  readonly #stop = new AbortController();
  #workers: Promise<void>[] = [];

  constructor(options: RunnerOptions) {
    this.#options = options;
    const { clock, observer, concurrencyPerNamespace } = options;
    this.queue = new KeyedQueue({
      clock,
      concurrencyPerNamespace,
      onAdd: () => observer.added(),
      onRetry: () => observer.retried(),
    });
  }

  start(): void {
    this.#workers = Array.from({ length: this.#options.concurrency }, () => this.#work());
  }

  /** Stops starting new reconciles, and waits for the running reconciles to end. */
  async close(): Promise<void> {
    this.#stop.abort();
    this.queue.close();
    await Promise.all(this.#workers);
  }

  async #work(): Promise<void> {
    for (let key = await this.queue.take(); key !== undefined; key = await this.queue.take()) {
      this.#options.observer.active(1);
      await this.#reconcile(key);
      this.#options.observer.active(-1);
      this.queue.done(key);
    }
  }

  async #reconcile(key: string): Promise<void> {
    const { reconcile, clock, observer } = this.#options;
    const startedMs = clock.monotonicMs();
    const seconds = () => (clock.monotonicMs() - startedMs) / 1000;
    try {
      const { requeueAfterMs, failure } = await reconcile(key, this.#stop.signal);
      if (requeueAfterMs !== undefined) this.queue.addAfter(key, requeueAfterMs);
      if (failure !== undefined) throw failure;
      this.queue.forget(key);
      observer.reconciled(requeueAfterMs === undefined ? 'success' : 'requeue_after', seconds());
    } catch (error) {
      if (this.#stop.signal.aborted) return;
      observer.reconciled('error', seconds());
      observer.failed(key, error);
      this.queue.addAfterFailure(key, error instanceof ApiError ? error.retryAfterMs : undefined);
    }
  }
}
