import { allReduceSeconds } from '../communication/schedule/cost.ts';
import { type DelayCause, predictDelays } from '../communication/schedule/delay-causes.ts';
import { planRoutes } from '../communication/schedule/routes.ts';
import { bucketBytes } from '../communication/types.ts';
import { type Activity, isSharded, type RecordedStep, type Timeline } from './recorded-step.ts';
import { betweenSeconds, launchesOf, layersOf, planOf, recordedSeconds, secondsIn } from './replay.ts';

/**
 * Reasons why a measured step exceeded the lower bound, in addition to the predicted causes:
 * - `copies`: the compute thread copied or sent gradients
 * - `straggler`: another rank was late
 * - `slowLink`: the link was slower than during calibration
 * - `sharding`: only in a sharded step, which waited for its all-gathers and reduce-scatters
 * - `other`: unattributed time, such as CPU contention
 */
export type MeasuredDelayCause = DelayCause | 'copies' | 'straggler' | 'slowLink' | 'other';

export interface DelayBreakdown {
  seconds: number;
  lowerBoundSeconds: number;
  /** Seconds per cause. They sum to `seconds − lowerBoundSeconds`. */
  causes: Readonly<Record<MeasuredDelayCause, number> & { sharding?: number }>;
}

export function delayBreakdown(timeline: Timeline, step: RecordedStep): DelayBreakdown {
  if (isSharded(timeline)) return shardedBreakdown(step);
  const plan = planOf(timeline);
  const { constants } = timeline;
  const between = { betweenSeconds: betweenSeconds(step), launches: launchesOf(step) };
  const seconds = recordedSeconds(step);
  // The OS may preempt this rank while it sends, which inflates the copy time. `copies` therefore uses the shortest
  // recorded time, and the excess counts as `other`.
  const markReady = timeline.layers.map((_, at) =>
    Math.min(...[step, ...timeline.steps].map((one) => secondsIn(one, at + 1, ['markReady']))),
  );
  const asMeasured = predictDelays(layersOf(timeline, step, markReady), plan, constants, between);
  const withoutCopies = predictDelays(layersOf(timeline, step, []), plan, constants, between);
  const { lowerBoundSeconds } = withoutCopies;
  const copies = asMeasured.lowerBoundSeconds - lowerBoundSeconds;
  const expected = { ...asMeasured.causes, copies };
  const predicted = lowerBoundSeconds + total(Object.values(expected));
  if (seconds <= predicted) {
    // The step beat its prediction, so scale all causes down.
    const part = Math.max(0, seconds - lowerBoundSeconds) / (predicted - lowerBoundSeconds || 1);
    const causes = Object.fromEntries(
      Object.entries(expected).map(([cause, cost]) => [cause, cost * part]),
    ) as typeof expected;
    const other = seconds - lowerBoundSeconds - total(Object.values(causes));
    return { seconds, lowerBoundSeconds, causes: { ...causes, straggler: 0, slowLink: 0, other } };
  }
  const unexpected = seconds - predicted;
  const routes = planRoutes(plan, 1);
  const waits = step.buckets.map(({ waitedMs, latest, busyMs }, id) => {
    const scheduled = plan.buckets[id]!;
    const formula = allReduceSeconds(scheduled.collective, bucketBytes(scheduled), plan, constants);
    // Small buckets take negligible link time, so any wait is due to a straggler.
    if (routes[id]?.by === 'computeThread') return { late: Math.max(0, waitedMs / 1000 - formula), slow: 0 };
    const late = Math.min(waitedMs / 1000, Math.max(0, (latest?.waitedMs ?? 0) / 1000 - formula));
    const slow = Math.min(waitedMs / 1000 - late, Math.max(0, busyMs / 1000 - late - formula));
    return { late, slow };
  });
  const straggler = Math.min(unexpected, total(waits.map(({ late }) => late)));
  const slowLink = Math.min(unexpected - straggler, total(waits.map(({ slow }) => slow)));
  const other = unexpected - straggler - slowLink;
  return { seconds, lowerBoundSeconds, causes: { ...expected, straggler, slowLink, other } };
}

/** The simulator models only all-reduces, so the lower bound is the measured compute time. */
function shardedBreakdown(step: RecordedStep): DelayBreakdown {
  const secondsOf = (activity: Activity) =>
    total(step.intervals.map(({ kind, startMs, endMs }) => (kind === activity ? (endMs - startMs) / 1000 : 0)));
  const [seconds, copies, sharding] = [recordedSeconds(step), secondsOf('markReady'), secondsOf('wait')];
  const unknown = {
    latency: 0,
    reduction: 0,
    order: 0,
    algorithm: 0,
    bucketing: 0,
    straggler: 0,
    slowLink: 0,
    other: 0,
  };
  return { seconds, lowerBoundSeconds: seconds - copies - sharding, causes: { ...unknown, copies, sharding } };
}

function total(values: readonly number[]): number {
  return values.reduce((sum, value) => sum + value, 0);
}
