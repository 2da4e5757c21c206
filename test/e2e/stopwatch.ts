import { readFileSync } from 'node:fs';

/** Measures time without the run-queue wait of some processes, so that deadlines hold on a busy machine. */
export class Stopwatch {
  readonly #startedMs = performance.now();
  readonly #timer: NodeJS.Timeout;
  readonly #waits: Map<number, { beforeMs: number; nowMs: number }>;

  constructor(processes: readonly { readonly pid?: number | undefined }[]) {
    const pids = processes.flatMap(({ pid }) => pid ?? []);
    this.#waits = new Map(pids.map((pid) => [pid, { beforeMs: waitedMs(pid) ?? 0, nowMs: 0 }]));
    // The statistics disappear with the process.
    this.#timer = setInterval(() => {
      for (const [pid, wait] of this.#waits) wait.nowMs = waitedMs(pid) ?? wait.nowMs;
    }, 10);
  }

  /** @param atMs a time on the monotonic clock */
  elapsedMs(atMs = performance.now()): number {
    const waited = this.#waits.values().reduce((sum, { beforeMs, nowMs }) => sum + Math.max(0, nowMs - beforeMs), 0);
    return Math.round(atMs - this.#startedMs - waited);
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }
}

/** Total run-queue wait of a process's main thread. Undefined if it has exited, or if there is no /proc. */
function waitedMs(pid: number): number | undefined {
  try {
    return Number(readFileSync(`/proc/${pid}/schedstat`, 'utf8').split(' ')[1]) / 1e6;
  } catch {
    return undefined;
  }
}
