import type { FinalReport } from '@hayate/crds/worker-config.ts';
import { delayCauseLabels } from '../delay-causes.ts';

/**
 * How much slower the training steps were than their estimated lower bound. `ratio` is the mean step time divided by
 * that bound. If steps were profiled, `cause` names the largest source of delay.
 */
export interface Slowdown {
  ratio: number;
  cause: string | undefined;
}

/** No slowdown is reported for runs with fewer steps, because warm-up would dominate the mean step time. */
const minSteps = 20;

/**
 * Returns the slowdown of the slowest rank, meaning the rank whose step time has the highest lower bound. Returns
 * undefined if any rank reports no lower bound, or has run fewer than `minSteps` steps.
 */
export function slowdownOf(ranks: readonly Pick<FinalReport, 'trained' | 'communication'>[]): Slowdown | undefined {
  const known = ranks.flatMap(({ trained, communication: { limits } }) =>
    trained.steps < minSteps || limits === undefined ? [] : { ...limits, seconds: trained.seconds / trained.steps },
  );
  const [slowest] = known.toSorted((a, b) => b.stepLowerBoundSeconds - a.stepLowerBoundSeconds);
  if (slowest === undefined || known.length < ranks.length) return undefined;
  const recorded = known.find((limits) => limits.causes !== undefined)?.causes ?? {};
  const [largest] = Object.entries(recorded).toSorted(([, a], [, b]) => b - a);
  const cause = Object.entries(delayCauseLabels).find(([name]) => name === largest?.[0]);
  return { ratio: slowest.seconds / slowest.stepLowerBoundSeconds, cause: cause?.[1] };
}

export function slowdownText({ ratio, cause }: Slowdown): string {
  if (ratio < 1.01) return 'step time was within 1 % of the lower bound';
  const suffix = cause === undefined ? '' : `; main cause: ${cause}`;
  return `steps took ${ratio.toFixed(2)} times the lower bound${suffix}`;
}
