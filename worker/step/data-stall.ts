import { formatPercent } from '../format.ts';
import type { Times } from './step-meter.ts';

/** The first passes are not measured, because the prefetch queue is still filling. */
const warmupPasses = 10;
const windowPasses = 20;
const maxStallFraction = 0.2;

export class DataStallDetector {
  #passes = 0;
  #seconds = 0;
  #dataSeconds = 0;

  /** Records the times of a pass. May return a warning for the user. */
  record({ seconds, dataSeconds }: Times): string | undefined {
    this.#passes += 1;
    if (this.#passes <= warmupPasses) return undefined;
    this.#seconds += seconds;
    this.#dataSeconds += dataSeconds;
    if (this.#passes !== warmupPasses + windowPasses) return undefined;
    const share = this.#dataSeconds / this.#seconds;
    if (!(share > maxStallFraction)) return undefined;
    return `this rank waits ${formatPercent(share)} of the time for the program's data; speed up data loading, for example with smaller files or less preprocessing`;
  }
}
