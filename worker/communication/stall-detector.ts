import type { Blocked } from './shared-state.ts';

export interface Stall {
  rank: number;
  bucket: number;
}

/**
 * Finds the rank that stalls an all-reduce. A blocked rank cannot simply blame the peer that it waits for, because that
 * peer is often waiting too. So after half the timeout, each blocked rank broadcasts which peer it waits for. After the
 * full timeout, these reports are followed from peer to peer, and the last rank in the chain is blamed.
 */
export class StallDetector {
  readonly #timeoutMs: () => number;
  /** For each thread: when its current wait began, and whether the other ranks have been told. */
  readonly #waits: ({ blocked: Blocked; sinceMs: number; isReported: boolean } | undefined)[] = [];
  /** For each rank: the peer that the rank last reported waiting for, and the time of that report. */
  readonly #reports = new Map<number, { peer: number; ms: number }>();

  constructor(timeoutMs: () => number) {
    this.#timeoutMs = timeoutMs;
  }

  recordWait(rank: number, peer: number, nowMs: number): void {
    this.#reports.set(rank, { peer, ms: nowMs });
  }

  /**
   * Call periodically. Returns a stall if a thread has been blocked for the full timeout.
   *
   * @param threads the current wait of each local thread
   * @param broadcast notifies the other ranks that this rank is waiting for `peer`
   */
  check(
    threads: readonly (Blocked | undefined)[],
    nowMs: number,
    broadcast: (peer: number) => void,
  ): Stall | undefined {
    for (const [thread, blocked] of threads.entries()) {
      const known = this.#waits[thread];
      if (blocked === undefined || known?.blocked.moved !== blocked.moved) {
        this.#waits[thread] = blocked && { blocked, sinceMs: nowMs, isReported: false };
        continue;
      }
      const waitedMs = nowMs - known.sinceMs;
      if (waitedMs >= this.#timeoutMs()) return { rank: this.#follow(blocked.peer, nowMs), bucket: blocked.bucket };
      if (waitedMs >= this.#timeoutMs() / 2 && !known.isReported) {
        known.isReported = true;
        broadcast(blocked.peer);
      }
    }
    return undefined;
  }

  #follow(first: number, nowMs: number): number {
    const passed = new Set<number>();
    for (let rank = first; ; ) {
      passed.add(rank);
      const report = this.#reports.get(rank);
      if (report === undefined || nowMs - report.ms > this.#timeoutMs() || passed.has(report.peer)) return rank;
      rank = report.peer;
    }
  }
}
