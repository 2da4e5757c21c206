import type { Clock } from './clock.ts';

export interface QueueOptions {
  clock: Clock;
  /** Initial backoff. It doubles with each consecutive failure. */
  firstDelayMs?: number;
  maxDelayMs?: number;
  onAdd?: () => void;
  onRetry?: () => void;
}

/**
 * Work queue like client-go's. A key is queued at most once and processed by one worker at a time. A key added during
 * processing is requeued afterwards. Failed keys back off exponentially until {@link KeyedQueue.forget}.
 */
export class KeyedQueue {
  readonly #options: QueueOptions;
  readonly #waiting = new Set<string>();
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
    return this.#waiting.size;
  }

  add(key: string): void {
    if (this.#closed || this.#waiting.has(key)) return;
    if (this.#processing.has(key)) {
      this.#dirty.add(key);
      return;
    }
    this.#options.onAdd?.();
    this.#waiting.add(key);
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
  }

  close(): void {
    this.#closed = true;
    for (const { cancel } of this.#timers.values()) cancel();
    this.#timers.clear();
    for (const consumer of this.#consumers.splice(0)) consumer(undefined);
  }

  #dispatch(): void {
    for (const key of this.#waiting) {
      const consumer = this.#consumers.shift();
      if (consumer === undefined) return;
      this.#waiting.delete(key);
      this.#processing.add(key);
      consumer(key);
    }
  }
}
