import { formatInteger } from '@hayate/worker/format.ts';
import type { Prediction, Scaling } from '@hayate/worker/inspect/prediction.ts';

/** What the steps of a job take, without startup, validation and checkpoints. */
export interface Cost {
  seconds: number;
  /** Undefined on CPUs. */
  gpuHours: number | undefined;
}

/** If the number of steps depends on data that is not on this machine, a cost is that of this many steps. */
export const nominalSteps = 1000;

const secondsPerHour = 3600;

export function costOf(prediction: Prediction): Cost {
  const { steps = nominalSteps, ranks, forecast } = prediction;
  return costOn(prediction, ranks, steps * (forecast.computeSeconds + forecast.exposedSeconds));
}

/**
 * Returns the cost of training on the job's samples with another number of ranks. The batch size per rank stays the
 * same, so twice the ranks need half the steps.
 */
export function costAtSize(prediction: Prediction, world: Scaling['worlds'][number]): Cost {
  const { steps = nominalSteps, ranks } = prediction;
  const { worldSize, computeSeconds, exposedSeconds } = world;
  return costOn(prediction, worldSize, ((steps * ranks) / worldSize) * (computeSeconds + exposedSeconds));
}

function costOn({ settings }: Prediction, ranks: number, seconds: number): Cost {
  return { seconds, gpuHours: settings.device === 'gpu' ? (ranks * seconds) / secondsPerHour : undefined };
}

/** Formats with three significant digits, but never drops a whole hour: `0.0412`, `64`, `1,125`. */
export function formatHours(hours: number): string {
  return hours >= 100 ? formatInteger(hours) : String(Number(hours.toPrecision(3)));
}
