import type { Straggler } from '@hayate/crds/worker-report.ts';
import { median } from '../communication/calibrate.ts';
import type { StepTotals } from './generated/control.ts';

/** Ranks are compared over time windows. A window ends once every rank has trained for this many seconds and steps. */
const windowSeconds = 5;
const windowSteps = 2;

/**
 * A rank becomes a straggler if it lags behind the median by more than the fraction `become` of the step time. It
 * remains a straggler while it lags by more than the fraction `remain`.
 */
const shares = { become: 0.3, remain: 0.15 };

const zero: StepTotals = { steps: 0, seconds: 0, dataSeconds: 0, exposedSeconds: 0 };

/**
 * Finds the rank that slows down all other ranks. Step times cannot reveal that rank, because all ranks wait for it. So
 * the detector compares each rank's data time and compute time with the median. A rank is reported only if it is slow
 * in two consecutive time windows.
 */
export class StragglerDetector {
  readonly #latest: StepTotals[];
  readonly #onChange: (straggler: Straggler | undefined) => void;
  #windowStart: readonly StepTotals[];
  #suspect: Straggler | undefined;
  #reported: Straggler | undefined;

  /** @param onChange called when the straggler's rank or cause changes. Receives undefined once no rank is slow. */
  constructor(worldSize: number, onChange: (straggler: Straggler | undefined) => void) {
    this.#latest = Array.from({ length: worldSize }, () => zero);
    this.#windowStart = [...this.#latest];
    this.#onChange = onChange;
  }

  record(rank: number, totals: StepTotals): void {
    this.#latest[rank] = totals;
  }

  /** Call periodically. */
  check(): void {
    const window = this.#latest.map((totals, rank) => difference(totals, this.#windowStart[rank] as StepTotals));
    if (window.some(({ steps, seconds }) => steps < windowSteps || seconds < windowSeconds)) return;
    this.#windowStart = [...this.#latest];
    const found = slowest(window, this.#reported === undefined ? shares.become : shares.remain);
    const confirmed = isSame(found, this.#suspect) ? found : undefined;
    this.#suspect = found;
    if (isSame(confirmed, this.#reported)) return;
    this.#reported = confirmed;
    this.#onChange(confirmed);
  }
}

function slowest(window: readonly StepTotals[], minShare: number): Straggler | undefined {
  const perStep = (part: (totals: StepTotals) => number) => window.map((totals) => part(totals) / totals.steps);
  // `median` takes the lower of two middle values. So with two ranks, the faster rank is the baseline.
  const stepSeconds = median(perStep(({ seconds }) => seconds));
  const parts = [
    ['data', perStep(({ dataSeconds }) => dataSeconds)],
    ['compute', perStep(({ seconds, dataSeconds, exposedSeconds }) => seconds - dataSeconds - exposedSeconds)],
  ] as const;
  for (const [cause, seconds] of parts) {
    const longest = Math.max(...seconds);
    const delaySeconds = longest - median(seconds);
    if (delaySeconds > minShare * stepSeconds) return { rank: seconds.indexOf(longest), cause, delaySeconds };
  }
  return undefined;
}

function difference(to: StepTotals, from: StepTotals): StepTotals {
  return {
    steps: to.steps - from.steps,
    seconds: to.seconds - from.seconds,
    dataSeconds: to.dataSeconds - from.dataSeconds,
    exposedSeconds: to.exposedSeconds - from.exposedSeconds,
  };
}

const isSame = (a?: Straggler, b?: Straggler) => a?.rank === b?.rank && a?.cause === b?.cause;
