import type { Straggler } from '@hayate/crds/worker-config.ts';
import { median } from '../communication/calibrate.ts';
import type { StepTotals } from './generated/control.ts';

/** Ranks are compared over windows. A window ends once every rank has trained this long and for `windowSteps`. */
const windowSeconds = 5;
const windowSteps = 2;

/** The delay, as a fraction of the step time, at which a rank becomes a straggler, and at which it remains one. */
const shares = { become: 0.3, remain: 0.15 };

const zero: StepTotals = { steps: 0, seconds: 0, dataSeconds: 0, exposedSeconds: 0 };

/**
 * Finds the rank that the others wait for. All ranks have the same step time, so each rank's data time and compute time
 * are compared with the median instead. A rank must be slow in two consecutive windows, so one pause is ignored.
 */
export class StragglerDetector {
  readonly #latest: StepTotals[];
  readonly #onChange: (straggler: Straggler | undefined) => void;
  #windowStart: readonly StepTotals[];
  #suspect: Straggler | undefined;
  #reported: Straggler | undefined;

  /** `onChange` is called if the rank or the cause changes, and with undefined once there is no straggler. */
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
  // `median` takes the lower of two middle values, which lets the slower of two ranks stand out.
  const stepSeconds = median(perStep(({ seconds }) => seconds));
  // Check data first. With a masked loss, all ranks wait for the counts of a rank with a slow data loader, and that
  // wait looks like compute time.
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
