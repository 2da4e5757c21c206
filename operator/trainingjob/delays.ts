import type { Clock } from '../kube/clock.ts';

/**
 * Returns the milliseconds left of a delay, at most `durationMs`; zero or less means that the delay is over.
 * @param name distinguishes the delays of one job
 * @param sinceMs start of the delay by the wall clock; by default the delay starts with the first call
 */
export type TimeLeft = (name: string, durationMs: number, sinceMs?: number) => number;

/**
 * Counts down delays whose start times are stored in objects. The wall clock is read once, when this operator first
 * sees a delay. From then on a monotonic clock counts, so that setting the wall clock neither prolongs nor shortens a
 * delay.
 */
export class Delays {
  readonly #clock: Pick<Clock, 'nowMs' | 'monotonicMs'>;
  /** Job key → delay → end of the delay in milliseconds of the monotonic clock. */
  readonly #ends = new Map<string, Map<string, number>>();

  constructor(clock: Pick<Clock, 'nowMs' | 'monotonicMs'>) {
    this.#clock = clock;
  }

  /** Returns the delays of one job for one reconcile. Delays that the reconcile does not use are discarded. */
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
