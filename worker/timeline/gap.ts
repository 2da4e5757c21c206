import { type Cause, expectedCauses } from '../communication/schedule/causes.ts';
import { allReduceSeconds } from '../communication/schedule/cost.ts';
import { planRoutes } from '../communication/schedule/routes.ts';
import type { RecordedStep, Timeline } from './recorded-step.ts';
import { betweenSeconds, layersOf, planOf, recordedSeconds, secondsIn } from './replay.ts';

/**
 * Why a step took longer than the shortest possible one. Besides the causes that a prediction has, these are:
 * - `copies`: the compute thread copied or sent gradients
 * - `straggler`: another rank was late
 * - `slowLink`: the link was slower than at the start
 * - `held`: something else held this rank up, such as other programs
 */
export type MeasuredCause = Cause | 'copies' | 'straggler' | 'slowLink' | 'held';

export interface Gap {
  seconds: number;
  shortestSeconds: number;
  /** Seconds that each cause has added. Together they are `seconds − shortestSeconds`. */
  causes: Readonly<Record<MeasuredCause, number>>;
}

export function gapOf(timeline: Timeline, step: RecordedStep): Gap {
  const plan = planOf(timeline);
  const { constants } = timeline;
  const between = betweenSeconds(step);
  const seconds = recordedSeconds(step);
  // Sending wakes other ranks, which may take this rank's core. So copying and sending count with their best time, and
  // the rest counts as `held`.
  const markReady = timeline.layers.map((_, at) =>
    Math.min(...[step, ...timeline.steps].map((one) => secondsIn(one, at + 1, ['markReady']))),
  );
  const asMeasured = expectedCauses(layersOf(timeline, step, markReady), plan, constants, between);
  const withoutCopies = expectedCauses(layersOf(timeline, step, []), plan, constants, between);
  const { shortestSeconds } = withoutCopies;
  const copies = asMeasured.shortestSeconds - shortestSeconds;
  const expected = { ...asMeasured.causes, copies };
  const predicted = shortestSeconds + total(Object.values(expected));
  if (seconds <= predicted) {
    // The step was faster than its prediction, so each cause cost less.
    const part = Math.max(0, seconds - shortestSeconds) / (predicted - shortestSeconds || 1);
    const causes = Object.fromEntries(
      Object.entries(expected).map(([cause, cost]) => [cause, cost * part]),
    ) as typeof expected;
    const held = seconds - shortestSeconds - total(Object.values(causes));
    return { seconds, shortestSeconds, causes: { ...causes, straggler: 0, slowLink: 0, held } };
  }
  const unexpected = seconds - predicted;
  const routes = planRoutes(plan, 1);
  const waits = step.buckets.map(({ waitedMs, latest, busyMs }, id) => {
    const { collective, elements } = plan.buckets[id]!;
    const formula = allReduceSeconds(collective, 4 * elements, plan, constants);
    // A small bucket takes hardly any time on the link. So whoever waits for one waits for a rank.
    if (routes[id]?.by === 'computeThread') return { late: Math.max(0, waitedMs / 1000 - formula), slow: 0 };
    const late = Math.min(waitedMs / 1000, Math.max(0, (latest?.waitedMs ?? 0) / 1000 - formula));
    const slow = Math.min(waitedMs / 1000 - late, Math.max(0, busyMs / 1000 - late - formula));
    return { late, slow };
  });
  const straggler = Math.min(unexpected, total(waits.map(({ late }) => late)));
  const slowLink = Math.min(unexpected - straggler, total(waits.map(({ slow }) => slow)));
  const held = unexpected - straggler - slowLink;
  return { seconds, shortestSeconds, causes: { ...expected, straggler, slowLink, held } };
}

function total(values: readonly number[]): number {
  return values.reduce((sum, value) => sum + value, 0);
}
