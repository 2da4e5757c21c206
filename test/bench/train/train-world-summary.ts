import { median } from '../document.ts';
import type { TrainedRank } from '../rank-messages.ts';
import type { WorldAsked, WorldMeasured } from './train-world.ts';

/** Summary over the ranks: of each step the slowest rank, of each peak the highest. */
export function summaryOfWorld(
  { ranks, plan, predictedPeakBytes }: WorldMeasured,
  asked: Pick<WorldAsked, 'steps' | 'warmupSteps' | 'world' | 'batchSize'>,
) {
  const { steps, warmupSteps, world, batchSize } = asked;
  const counted = (all: readonly number[]) => all.slice(warmupSteps, warmupSteps + steps);
  const windowOf = ({ endedMs }: TrainedRank) =>
    ((endedMs[warmupSteps + steps - 1] ?? NaN) - (endedMs[warmupSteps - 1] ?? NaN)) / 1000 / steps;
  const slowest = Array.from({ length: steps }, (_, i) =>
    Math.max(...ranks.map(({ seconds }) => seconds[warmupSteps + i] as number)),
  );
  const stepSeconds = median(slowest);
  const details = ranks.map((trained, rank) => {
    const { seconds, exposedSeconds, endedMs: _, ...rest } = trained;
    return {
      rank,
      stepSeconds: median(counted(seconds)),
      exposedSeconds: median(counted(exposedSeconds)),
      ...rest,
    };
  });
  return {
    stepSeconds,
    windowSeconds: Math.max(...ranks.map(windowOf)),
    samplesPerSecond: (world * batchSize) / stepSeconds,
    exposedCommunicationSeconds: Math.max(...details.map((rank) => rank.exposedSeconds)),
    allReducedBytes: 4 * plan.buckets.reduce((sum, { elements }) => sum + elements, 0),
    predictedPeakBytes,
    measuredPeakBytes: Math.max(...ranks.map((rank) => rank.measuredPeakBytes)),
    /** Whether all ranks ended with the same weights, bit for bit. */
    identical: new Set(ranks.map(({ weightsDigest }) => weightsDigest)).size === 1,
    ranks: details,
  };
}

/**
 * Compares ranks that exchange gradients with processes that trained at the same time and exchanged nothing: the mean
 * time of all steps, since the median over steps of the slower rank is above that of either rank.
 */
export function compareWorld(
  { windowSeconds, samplesPerSecond }: ReturnType<typeof summaryOfWorld>,
  apart: readonly ReturnType<typeof summaryOfWorld>[],
) {
  const slowest = Math.max(...apart.map((alone) => alone.windowSeconds));
  const alone = apart.reduce((sum, each) => sum + each.samplesPerSecond, 0);
  return {
    processes: apart.length,
    stepSeconds: slowest,
    /** Ratio of the times of a step. */
    stepRatio: windowSeconds / slowest,
    /** Ratio of the samples in a second. */
    speedRatio: samplesPerSecond / alone,
  };
}
