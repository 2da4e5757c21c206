import { allReduceSeconds } from '../schedule/cost.ts';
import { lowerBoundForLink } from '../schedule/predict-step.ts';
import { planRoutes, sliceBytesFor } from '../schedule/routes.ts';
import { bucketBytes } from '../types.ts';
import { type Activity, isSharded, type RecordedStep, recordedSeconds, type Timeline } from './recorded-step.ts';

export interface DelayBreakdown {
  seconds: number;
  lowerBoundSeconds: number;
  /** Seconds per cause. They sum to `seconds − lowerBoundSeconds`. */
  causes: {
    /** The compute thread copied or sent gradients. */
    copies: number;
    /** Another rank was late. */
    straggler: number;
    /** The link was slower than during calibration. */
    slowLink: number;
    /** The wait for all-gathers and reduce-scatters. Unset if the job uses no sharding. */
    sharding?: number;
    /** Unattributed time, such as message latency, bucketing and CPU contention. */
    other: number;
  };
}

/** Computes how much longer a recorded step took than its lower bound, and splits that delay by cause. */
export function delayBreakdown(timeline: Timeline, step: RecordedStep): DelayBreakdown {
  const seconds = recordedSeconds(step);
  // Counts, such as the number of tokens, are a few bytes. A wait for them is thus a wait for a late rank.
  const countsSeconds = secondsIn(step, ['wait'], 0);
  if (isSharded(timeline)) {
    // With sharding, use the compute time as the lower bound, because the network model covers only all-reduces.
    const copies = secondsIn(step, ['markReady']);
    const sharding = secondsIn(step, ['wait']) - countsSeconds;
    const causes = { copies, straggler: countsSeconds, slowLink: 0, sharding, other: 0 };
    return { seconds, lowerBoundSeconds: seconds - copies - sharding - countsSeconds, causes };
  }
  const lowerBoundSeconds = lowerBoundOf(timeline, step, () => 0);
  // Use each layer's shortest copy time across all steps, because a longer time may include preemption by the OS.
  const withCopies = lowerBoundOf(timeline, step, (layer) =>
    Math.min(...[step, ...timeline.steps].map((one) => secondsIn(one, ['markReady'], layer))),
  );
  const waits = waitsOf(timeline, step);
  const excess = Math.max(0, seconds - lowerBoundSeconds);
  const copies = Math.min(excess, withCopies - lowerBoundSeconds);
  const straggler = Math.min(excess - copies, countsSeconds + total(waits.map(({ late }) => late)));
  const slowLink = Math.min(excess - copies - straggler, total(waits.map(({ slow }) => slow)));
  const other = seconds - lowerBoundSeconds - copies - straggler - slowLink;
  return { seconds, lowerBoundSeconds, causes: { copies, straggler, slowLink, other } };
}

function lowerBoundOf(timeline: Timeline, step: RecordedStep, copySecondsOf: (layer: number) => number): number {
  const layers = timeline.layers.map(({ gradientBytes }, at) => ({
    gradientBytes,
    forwardSeconds: secondsIn(step, ['forward', 'update'], at + 1),
    backwardSeconds: secondsIn(step, ['backward'], at + 1) + copySecondsOf(at + 1),
  }));
  // Kernels that run before the first layer are recorded as layer 0.
  const between = secondsIn(step, ['between']) + secondsIn(step, ['forward', 'backward', 'update', 'markReady'], 0);
  return lowerBoundForLink(layers, timeline, timeline.constants, between);
}

/** Splits the wait for each gradient bucket into seconds caused by a late rank and seconds caused by a slow link. */
function waitsOf(timeline: Timeline, step: RecordedStep): { late: number; slow: number }[] {
  const { constants, worldSize, ranksPerHost, order, chunkBytes } = timeline;
  const buckets = timeline.buckets.map((bucket, id) => ({ ...bucket, id, parts: [] }));
  const plan = { worldSize, ranksPerHost, order, chunkBytes, sliceBytes: sliceBytesFor(constants), buckets };
  const routes = planRoutes(plan, 1);
  return step.buckets.map(({ waitedMs, latest, busyMs }, id) => {
    const formula = allReduceSeconds(buckets[id]!.collective, bucketBytes(buckets[id]!), plan, constants);
    // The compute thread sends a bucket itself only if the bucket is small. A slow link hardly delays a small bucket,
    // so attribute any extra wait to a late rank.
    if (routes[id]?.by === 'computeThread') return { late: Math.max(0, waitedMs / 1000 - formula), slow: 0 };
    const late = Math.min(waitedMs / 1000, Math.max(0, (latest?.waitedMs ?? 0) / 1000 - formula));
    const slow = Math.min(waitedMs / 1000 - late, Math.max(0, busyMs / 1000 - late - formula));
    return { late, slow };
  });
}

export function secondsIn({ intervals }: RecordedStep, activities: readonly Activity[], layer?: number): number {
  const matching = intervals.filter((one) => activities.includes(one.kind) && one.layer === (layer ?? one.layer));
  return total(matching.map(({ startMs, endMs }) => (endMs - startMs) / 1000));
}

function total(values: readonly number[]): number {
  return values.reduce((sum, value) => sum + value, 0);
}
