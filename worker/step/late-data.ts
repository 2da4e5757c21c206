import { formatPercent } from '../format.ts';

/** The first steps begin before the data thread is ahead. */
const warmupSteps = 10;
const watchedSteps = 20;
const tolerableShare = 0.2;

/** Measures how long steps wait for their batches, and warns once if that is a large part of the time. */
export class LateData {
  #steps = 0;
  #sinceMs = 0;
  #waitedMs = 0;

  /**
   * Takes in a step that began at `startedMs` and had its batch at `readyMs`.
   * @returns a warning for people, or undefined
   */
  ready(startedMs: number, readyMs: number): string | undefined {
    this.#steps += 1;
    if (this.#steps === warmupSteps) this.#sinceMs = readyMs;
    if (this.#steps <= warmupSteps) return undefined;
    this.#waitedMs += readyMs - startedMs;
    if (this.#steps !== warmupSteps + watchedSteps) return undefined;
    const share = this.#waitedMs / (readyMs - this.#sinceMs);
    if (!(share > tolerableShare)) return undefined;
    return `this rank waits ${formatPercent(share)} of the time for the program's data; make data faster, for example with smaller files or fewer computations for each sample`;
  }
}
