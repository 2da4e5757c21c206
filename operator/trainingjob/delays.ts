import type { Clock } from '../kube/clock.ts';

/**
 * Returns the milliseconds left of a delay, at most `durationMs`; zero or less means that the delay is over.
 * @param name distinguishes the delays of one job
 * @param sinceMs start of the delay by the wall clock; by default the delay starts with the first call
 */
export type TimeLeft = (name: string, durationMs: number, sinceMs?: number) => number;

/**
 * Counts down delays whose start times are stored in Kubernetes objects. The wall clock is read only when the operator
 * first sees a delay. After that, a monotonic clock is used, so changing the system time does not affect the delay.
 */
export class Delays {
  readonly #clock: Pick<Clock, 'nowMs' | 'monotonicMs'>;
  /** The end time of each delay in milliseconds of the monotonic clock, keyed by job and then by delay. */
  readonly #ends = new Map<string, Map<string, number>>();

  constructor(clock: Pick<Clock, 'nowMs' | 'monotonicMs'>) {
    this.#clock = clock;
  }

  /** Returns a job's `TimeLeft` function for one reconcile. Delays that the reconcile does not query are discarded. */
  of(key: string): TimeLeft {
    const before = this.#ends.get(key);
    const ends = new Map<string, number>();
    this.#ends.set(key, ends);
    return (name, durationMs, sinceMs) => {
      const id = `${name} ${sinceMs} ${durationMs}`;
      const end = before?.get(id) ?? this.#endOf(durationMs, sinceMs);
      ends.set(id, end);
      return end - this.#clock.monotonicMs();
    };
  }

  forget(key: string): void {
    this.#ends.delete(key);
  }

  #endOf(durationMs: number, sinceMs: number | undefined): number {
    const elapsedMs = sinceMs === undefined ? 0 : Math.max(0, this.#clock.nowMs() - sinceMs);
    return this.#clock.monotonicMs() + durationMs - elapsedMs;
  }
}
