import type { Clock } from './clock.ts';
import { namespaceOfKey } from './object.ts';

export interface QueueOptions {
  clock: Clock;
  /** How many keys of one namespace may be processed at a time. */
  concurrencyPerNamespace: number;
  /** Initial backoff. It doubles with each consecutive failure. */
  firstDelayMs?: number;
  maxDelayMs?: number;
  onAdd?: () => void;
  onRetry?: () => void;
}

/**
 * Work queue like client-go's. A key is queued at most once and processed by one worker at a time. A key added during
 * processing is requeued afterwards. Failed keys back off exponentially until {@link KeyedQueue.forget}.
 *
 * Keys have the form `namespace/name`. The namespaces with waiting keys take turns, and the keys of one namespace are
 * served first come, first served.
 */
export class KeyedQueue {
  readonly #options: QueueOptions;
  /** The waiting keys by namespace, in the order of the namespaces' turns. No set is empty. */
  readonly #waiting = new Map<string, Set<string>>();
  readonly #processing = new Set<string>();
  readonly #dirty = new Set<string>();
  readonly #timers = new Map<string, { dueMs: number; cancel: () => void }>();
  readonly #failures = new Map<string, number>();
  readonly #consumers: ((key: string | undefined) => void)[] = [];
  #closed = false;

  constructor(options: QueueOptions) {
    this.#options = options;
  }

  get depth(): number {
    return this.#waiting.values().reduce((sum, keys) => sum + keys.size, 0);
  }

  add(key: string): void {
    const namespace = namespaceOfKey(key);
    const waiting = this.#waiting.get(namespace) ?? new Set();
    if (this.#closed || waiting.has(key)) return;
    if (this.#processing.has(key)) {
      this.#dirty.add(key);
      return;
    }
    this.#options.onAdd?.();
    this.#waiting.set(namespace, waiting.add(key));
    this.#dispatch();
  }

  /** Adds `key` after `delayMs`. If it is already scheduled, the earlier time wins. */
  addAfter(key: string, delayMs: number): void {
    if (this.#closed) return;
    const dueMs = this.#options.clock.monotonicMs() + delayMs;
    const known = this.#timers.get(key);
    if (known !== undefined && known.dueMs <= dueMs) return;
    known?.cancel();
    const cancel = this.#options.clock.after(delayMs, () => {
      this.#timers.delete(key);
      this.add(key);
    });
    this.#timers.set(key, { dueMs, cancel });
  }

  /** Adds `key` after an exponential backoff of at least `atLeastMs`. */
  addAfterFailure(key: string, atLeastMs = 0): void {
    const failures = this.#failures.get(key) ?? 0;
    this.#failures.set(key, failures + 1);
    this.#options.onRetry?.();
    const { firstDelayMs = 5, maxDelayMs = 300_000 } = this.#options;
    this.addAfter(key, Math.max(atLeastMs, Math.min(maxDelayMs, firstDelayMs * 2 ** Math.min(failures, 30))));
  }

  /** Resets the key's backoff after a success. */
  forget(key: string): void {
    this.#failures.delete(key);
  }

  /** Resolves to the next key, or to undefined if the queue is closed. Call {@link KeyedQueue.done} afterwards. */
  take(): Promise<string | undefined> {
    return new Promise((resolve) => {
      if (this.#closed) return resolve(undefined);
      this.#consumers.push(resolve);
      this.#dispatch();
    });
  }

  done(key: string): void {
    this.#processing.delete(key);
    if (this.#dirty.delete(key)) this.add(key);
    this.#dispatch();
  }

  close(): void {
    this.#closed = true;
    for (const { cancel } of this.#timers.values()) cancel();
    this.#timers.clear();
    for (const consumer of this.#consumers.splice(0)) consumer(undefined);
  }

  #dispatch(): void {
    // A namespace that has had its turn moves to the end of the map, where this loop visits the namespace again.
    for (const [namespace, keys] of this.#waiting) {
      if (this.#consumers.length === 0) return;
      if (this.#isAtLimit(namespace)) continue;
      const key = keys.values().next().value!;
      keys.delete(key);
      this.#waiting.delete(namespace);
      if (keys.size > 0) this.#waiting.set(namespace, keys);
      this.#processing.add(key);
      this.#consumers.shift()!(key);
    }
  }

  #isAtLimit(namespace: string): boolean {
    const processed = [...this.#processing].filter((key) => namespaceOfKey(key) === namespace);
    return processed.length >= this.#options.concurrencyPerNamespace;
  }
}
