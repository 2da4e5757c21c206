import type { FinalReport } from '@hayate/crds/worker-config.ts';
import { delayCauseLabels } from '../delay-causes.ts';

/** `ratio` is the mean step time divided by its lower bound. `cause` is the main delay, if steps were profiled. */
export interface Slowdown {
  ratio: number;
  cause: string | undefined;
}

/** No slowdown is reported for runs with fewer steps, because warm-up would dominate the mean step time. */
const minSteps = 20;

/** The slowdown of the rank with the highest lower bound. Undefined if any rank has no bound or too few steps. */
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
