import type { WorkerReport } from '@hayate/crds/worker-report.ts';
import type { CompileProgress } from '../../engine/engine.ts';

/** Interval between log messages while a rank compiles, validates or runs a slow first step. */
export const progressIntervalMs = 5000;

/** Totals for the current attempt. `cached` counts the executables loaded from the cache or fetched from rank 0. */
export interface CompilationTotals {
  compiled: number;
  cached: number;
  seconds: number;
}

export class CompilationTracker {
  readonly #rank: number;
  readonly #clock: () => number;
  readonly #log: (message: string) => void;
  /** Excludes the compilation in progress. */
  #totals: CompilationTotals = { compiled: 0, cached: 0, seconds: 0 };
  #latest: CompileProgress | undefined;
  #compilingSinceMs: number | undefined;
  #isTraining = false;

  /** @param clock monotonic milliseconds */
  constructor(rank: number, clock: () => number, log: (message: string) => void) {
    this.#rank = rank;
    this.#clock = clock;
    this.#log = log;
  }

  update(progress: CompileProgress): void {
    const { done, cached, total } = progress;
    if (total === 0) return;
    this.#latest = progress;
    if (this.#compilingSinceMs === undefined) {
      this.#compilingSinceMs = this.#clock();
      this.logProgress();
    }
    if (done < total) return;
    const seconds = this.#secondsSince(this.#compilingSinceMs).toFixed(1);
    const source = this.#rank === 0 ? 'the cache' : 'rank 0';
    this.#log(`executables ready after ${seconds} s: ${done - cached} compiled, ${cached} from ${source}`);
    this.#totals = this.totals;
    this.#compilingSinceMs = undefined;
  }

  trainingStarted(): void {
    this.#isTraining = true;
  }

  /** Call this every {@link progressIntervalMs}, so that the log shows progress even during one long compilation. */
  logProgress(): void {
    if (this.#latest === undefined || this.#compilingSinceMs === undefined) return;
    const { done, total } = this.#latest;
    const what = this.#rank === 0 || this.#isTraining || done > 0 ? 'compiling' : 'waiting for rank 0 to compile';
    this.#log(`${what}: ${done}/${total} executables, ${Math.round(this.#secondsSince(this.#compilingSinceMs))} s`);
  }

  get totals(): CompilationTotals {
    if (this.#latest === undefined || this.#compilingSinceMs === undefined) return this.#totals;
    const { done, cached } = this.#latest;
    return {
      compiled: this.#totals.compiled + done - cached,
      cached: this.#totals.cached + cached,
      seconds: this.#totals.seconds + this.#secondsSince(this.#compilingSinceMs),
    };
  }

  get status(): Pick<WorkerReport, 'compilation'> {
    if (this.#isTraining || this.#latest === undefined) return {};
    return { compilation: { ...this.#latest, seconds: Math.round(this.totals.seconds) } };
  }

  #secondsSince(ms: number): number {
    return (this.#clock() - ms) / 1000;
  }
}
