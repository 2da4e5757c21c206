import { formatInteger } from '@hayate/worker/format.ts';
import type { Prediction } from '@hayate/worker/inspect/prediction.ts';

/** What the steps of a job take, without startup, validation and checkpoints. */
export interface Cost {
  seconds: number;
  /** Undefined on CPUs. */
  gpuHours: number | undefined;
}

/** If the number of steps depends on data that is not on this machine, a cost is that of this many steps. */
export const nominalSteps = 1000;

const secondsPerHour = 3600;

export function costOf({ steps = nominalSteps, ranks, forecast, settings }: Prediction): Cost {
  const seconds = steps * (forecast.computeSeconds + forecast.exposedSeconds);
  return { seconds, gpuHours: settings.device === 'gpu' ? hoursOf(ranks, seconds) : undefined };
}

export const hoursOf = (ranks: number, seconds: number) => (ranks * seconds) / secondsPerHour;

/** Formats with three significant digits, but never drops a whole hour: `0.0412`, `64`, `1,125`. */
export function formatHours(hours: number): string {
  return hours >= 100 ? formatInteger(hours) : String(Number(hours.toPrecision(3)));
}
