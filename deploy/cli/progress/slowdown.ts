import type { FinalReport } from '@hayate/crds/worker-config.ts';
import { causes } from '../delay-causes.ts';

/** Ratio of the mean step time to the shortest possible one, and the main reason for the difference if steps were recorded. */
export interface Slowdown {
  ratio: number;
  cause: string | undefined;
}

/** The first steps take longer; of fewer than these a mean says nothing. */
const minSteps = 20;

/** For the rank that computes longest, since no step can be shorter. Undefined if that is not known, or after a few steps. */
export function slowdownOf(ranks: readonly Pick<FinalReport, 'trained' | 'communication'>[]): Slowdown | undefined {
  const known = ranks.flatMap(({ trained, communication: { limits } }) =>
    trained.steps < minSteps || limits === undefined ? [] : { ...limits, seconds: trained.seconds / trained.steps },
  );
  const [slowest] = known.toSorted((a, b) => b.shortestStepSeconds - a.shortestStepSeconds);
  if (slowest === undefined || known.length < ranks.length) return undefined;
  const recorded = known.find((limits) => limits.causes !== undefined)?.causes ?? {};
  const [largest] = Object.entries(recorded).toSorted(([, a], [, b]) => b - a);
  const cause = Object.entries(causes).find(([name]) => name === largest?.[0]);
  return { ratio: slowest.seconds / slowest.shortestStepSeconds, cause: cause?.[1] };
}

/** One sentence for the report of a job. */
export function slowdownText({ ratio, cause }: Slowdown): string {
  if (ratio < 1.01) return 'no order of the exchange could have made steps shorter';
  const most = cause === undefined ? '' : `; the main reason: ${cause}`;
  return `steps took ${ratio.toFixed(2)} times the shortest possible${most}`;
}
