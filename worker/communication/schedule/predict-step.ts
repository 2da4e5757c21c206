import type { AllReducePlan, LinkConstants, Ranks, ScheduledBucket } from '../types.ts';
import { allReduceSeconds, minSeconds } from './cost.ts';
import { type LayerTimes, shortestStep } from './limit.ts';
import { planRoutes } from './routes.ts';

/** What one layer takes in a step. `layers[0]` is layer 1, nearest to the input. */
export interface Layer {
  forwardSeconds: number;
  backwardSeconds: number;
  gradientBytes: number;
}

/**
 * Order of the exchange. `scheduled`: first what the next forward pass needs first. `fifo`: first what is ready first.
 * `serial`: everything between the backward pass and the next forward pass.
 */
export type Policy = 'scheduled' | 'fifo' | 'serial';

/** When a bucket is exchanged, in seconds since the start of the backward pass. */
export interface PredictedBucket {
  bucket: ScheduledBucket;
  readySeconds: number;
  startSeconds: number;
  endSeconds: number;
  /** How long the next forward pass waits for its sum. */
  waitedSeconds: number;
}

export interface PredictedStep {
  /** From the start of one backward pass to the start of the next. */
  seconds: number;
  /** Of these, seconds in which the forward pass waits for sums. */
  waitedSeconds: number;
  /** In the order in which their exchange begins. */
  buckets: readonly PredictedBucket[];
}

export interface StepOptions {
  /** Time between the backward pass and the next forward pass. */
  betweenSeconds?: number;
  /** How long a bucket occupies the link; by default by the formulas of cost.ts. */
  secondsOf?: (bucket: ScheduledBucket) => number;
}

/**
 * Predicts one step in the middle of a training: the backward pass, then the next forward pass, whose layers wait for their summed gradients.
 * Each rank has one link, and a link carries one bucket at a time.
 */
export function predictStep(
  layers: readonly Layer[],
  plan: AllReducePlan,
  constants: LinkConstants,
  policy: Policy,
  { betweenSeconds = 0, secondsOf }: StepOptions = {},
): PredictedStep {
  const backwardSeconds = layers.reduce((sum, layer) => sum + layer.backwardSeconds, 0);
  const byFormula = ({ collective, elements }: ScheduledBucket) =>
    allReduceSeconds(collective, 4 * elements, plan, constants);
  const buckets = allReduceAll(layers, plan, secondsOf ?? byFormula, policy);
  const lastSeconds = Math.max(0, ...buckets.map(({ endSeconds }) => endSeconds));
  let now = backwardSeconds + betweenSeconds;
  for (const [at, { forwardSeconds }] of layers.entries()) {
    for (const sent of buckets) {
      if (sent.bucket.layer !== at + 1) continue;
      const needed = policy === 'serial' ? lastSeconds : sent.endSeconds;
      sent.waitedSeconds = Math.max(0, needed - now);
      now += sent.waitedSeconds;
    }
    now += forwardSeconds;
  }
  const waitedSeconds = buckets.reduce((sum, sent) => sum + sent.waitedSeconds, 0);
  return { seconds: now, waitedSeconds, buckets };
}

/**
 * Puts one bucket after another on the link. Between two units of a bucket (routes.ts), a more urgent one may come
 * first.
 */
function allReduceAll(
  layers: readonly Layer[],
  plan: AllReducePlan,
  secondsOf: (bucket: ScheduledBucket) => number,
  policy: Policy,
): PredictedBucket[] {
  const routes = planRoutes(plan, 1);
  const readyAt = (layer: number) =>
    layers.slice(layer - 1).reduce((sum, { backwardSeconds }) => sum + backwardSeconds, 0);
  let waiting = plan.buckets.map((bucket) => {
    const route = routes[bucket.id];
    const units = route?.by === 'channels' ? route.units.length : 1;
    const seconds = secondsOf(bucket);
    const readySeconds = readyAt(policy === 'serial' ? 1 : bucket.layer);
    return { bucket, readySeconds, unitsLeft: units, unitSeconds: seconds / units, startSeconds: Infinity };
  });
  const done: PredictedBucket[] = [];
  let now = 0;
  while (waiting.length > 0) {
    now = Math.max(now, Math.min(...waiting.map(({ readySeconds }) => readySeconds)));
    const ready = waiting.filter(({ readySeconds }) => readySeconds <= now);
    const next = ready.reduce((best, one) => (isBefore(one, best, policy) ? one : best));
    next.startSeconds = Math.min(next.startSeconds, now);
    now += next.unitSeconds;
    next.unitsLeft -= 1;
    if (next.unitsLeft > 0) continue;
    const { bucket, readySeconds, startSeconds } = next;
    done.push({ bucket, readySeconds, startSeconds, endSeconds: now, waitedSeconds: 0 });
    waiting = waiting.filter((one) => one !== next);
  }
  return done.sort((a, b) => a.startSeconds - b.startSeconds);
}

interface Ready {
  bucket: ScheduledBucket;
  readySeconds: number;
}

function isBefore(one: Ready, other: Ready, policy: Policy): boolean {
  const byLayer = one.bucket.id - other.bucket.id;
  return (policy === 'fifo' ? one.readySeconds - other.readySeconds || byLayer : byLayer) < 0;
}

/**
 * The shortest possible step over this link: without latency and adding, and with the fewest bytes that any collective
 * can send.
 */
export function shortestOver(
  layers: readonly Layer[],
  ranks: Ranks,
  constants: LinkConstants,
  betweenSeconds = 0,
): number {
  return shortestStep(
    layers.map(({ gradientBytes, ...times }): LayerTimes => {
      return { ...times, linkSeconds: minSeconds(gradientBytes, ranks, constants) };
    }),
    betweenSeconds,
  );
}
