import { type Clock, sleep } from './clock.ts';

export interface RateLimit {
  requestsPerSecond: number;
  /** Number of requests that an idle client may send without waiting. */
  burst: number;
}

/** Token bucket like client-go's. Callers are served first come, first served. */
export class RateLimiter {
  readonly #limit: RateLimit;
  readonly #clock: Clock;
  /** The available tokens. The count is negative while callers wait, since each caller reserves a future token. */
  #tokens: number;
  #refilledMs: number;

  constructor(limit: RateLimit, clock: Clock) {
    this.#limit = limit;
    this.#clock = clock;
    this.#tokens = limit.burst;
    this.#refilledMs = clock.monotonicMs();
  }

  /** Resolves when one request may be sent, or as soon as `signal` aborts. */
  async wait(signal?: AbortSignal): Promise<void> {
    const intervalMs = 1000 / this.#limit.requestsPerSecond;
    const nowMs = this.#clock.monotonicMs();
    this.#tokens = Math.min(this.#limit.burst, this.#tokens + (nowMs - this.#refilledMs) / intervalMs) - 1;
    this.#refilledMs = nowMs;
    if (this.#tokens < 0) await sleep(this.#clock, -this.#tokens * intervalMs, signal);
  }
}
