import { formatPercent } from '../format.ts';

/** The first steps are not measured, because the prefetch queue is still filling. */
const warmupSteps = 10;
const windowSteps = 20;
const maxStallFraction = 0.2;

export class DataStallDetector {
  #steps = 0;
  #sinceMs = 0;
  #waitedMs = 0;

  /** Records a step that started at `startedMs` and got its batch at `readyMs`. May return a warning for the user. */
  ready(startedMs: number, readyMs: number): string | undefined {
    this.#steps += 1;
    if (this.#steps === warmupSteps) this.#sinceMs = readyMs;
    if (this.#steps <= warmupSteps) return undefined;
    this.#waitedMs += readyMs - startedMs;
    if (this.#steps !== warmupSteps + windowSteps) return undefined;
    const share = this.#waitedMs / (readyMs - this.#sinceMs);
    if (!(share > maxStallFraction)) return undefined;
    return `this rank waits ${formatPercent(share)} of the time for the program's data; speed up data loading, for example with smaller files or less preprocessing`;
  }
}
