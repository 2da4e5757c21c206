import { formatPercent } from '../format.ts';

/** The first passes are not measured, because the prefetch queue is still filling. */
const warmupPasses = 10;
const windowPasses = 20;
const maxStallFraction = 0.2;

export class DataStallDetector {
  #passes = 0;
  #sinceMs = 0;
  #waitedMs = 0;

  /** Records a pass that started at `startedMs` and got its data at `readyMs`. May return a warning for the user. */
  ready(startedMs: number, readyMs: number): string | undefined {
    this.#passes += 1;
    if (this.#passes === warmupPasses) this.#sinceMs = readyMs;
    if (this.#passes <= warmupPasses) return undefined;
    this.#waitedMs += readyMs - startedMs;
    if (this.#passes !== warmupPasses + windowPasses) return undefined;
    const share = this.#waitedMs / (readyMs - this.#sinceMs);
    if (!(share > maxStallFraction)) return undefined;
    return `this rank waits ${formatPercent(share)} of the time for the program's data; speed up data loading, for example with smaller files or less preprocessing`;
  }
}
