import { policyOf } from '../communication/schedule/causes.ts';
import { allReduceSeconds } from '../communication/schedule/cost.ts';
import {
  type Layer,
  type Policy,
  type PredictedStep,
  predictStep,
  type StepOptions,
} from '../communication/schedule/predict-step.ts';
import { planRoutes, unitBytesOver } from '../communication/schedule/routes.ts';
import type { AllReducePlan, LinkConstants, ScheduledBucket } from '../communication/types.ts';
import type { Activity, RecordedStep, Timeline } from './recorded-step.ts';

/** Changes to a recorded step. */
export interface Changes {
  constants?: LinkConstants;
  policy?: Policy;
}

/**
 * Time that the rank has computed in each layer, with copying its gradients and taking in its sums.
 * @param markReadySeconds time of copying and sending gradients, from layer 1 on; layers that are left out take none
 */
export function layersOf(
  { layers }: Pick<Timeline, 'layers'>,
  step: RecordedStep,
  markReadySeconds: readonly number[] = layers.map((_, at) => secondsIn(step, at + 1, ['markReady'])),
): Layer[] {
  return layers.map(({ gradientBytes }, at) => ({
    gradientBytes,
    forwardSeconds: secondsIn(step, at + 1, ['forward', 'update']),
    backwardSeconds: secondsIn(step, at + 1, ['backward']) + (markReadySeconds[at] ?? 0),
  }));
}

/** How long the rank did any of `activities` for a layer. */
export function secondsIn({ stretches }: RecordedStep, layer: number, activities: readonly Activity[]): number {
  const wanted = stretches.filter((one) => one.layer === layer && activities.includes(one.does));
  return wanted.reduce((sum, { startMs, endMs }) => sum + (endMs - startMs) / 1000, 0);
}

/** What the rank did between the backward and the next forward pass: it ended the step and fetched a batch. */
export function betweenSeconds({ stretches }: RecordedStep): number {
  // Kernels before the first layer have no layer of their own.
  const others = stretches.filter(({ does, layer }) => does === 'between' || (layer === 0 && does !== 'wait'));
  return others.reduce((sum, { startMs, endMs }) => sum + (endMs - startMs) / 1000, 0);
}

/** From the beginning of the backward pass to the end of the next forward pass. */
export function recordedSeconds({ stretches }: RecordedStep): number {
  return (stretches.at(-1)?.endMs ?? 0) / 1000;
}

/** The recorded plan. Over another link, large buckets go in parts of another size; the collectives stay as they were. */
export function planOf(
  { worldSize, ranksPerHost, order, chunkBytes, buckets, constants }: Timeline,
  link = constants,
): AllReducePlan {
  const numbered = buckets.map((bucket, id) => ({ ...bucket, id, parts: [] }));
  return { worldSize, ranksPerHost, order, chunkBytes, unitBytes: unitBytesOver(link), buckets: numbered };
}

/**
 * Predicts the recorded step again, with the same computing. Buckets occupy the link as long as they did. Over another
 * link, they take as long as the formulas of cost.ts say.
 */
export function replay(timeline: Timeline, step: RecordedStep, changes: Changes = {}): PredictedStep {
  const { constants = timeline.constants } = changes;
  const plan = planOf(timeline, constants);
  const policy = changes.policy ?? policyOf(plan);
  const options: StepOptions = { betweenSeconds: betweenSeconds(step) };
  if (changes.constants === undefined) options.secondsOf = measuredSeconds(timeline, plan, step);
  return predictStep(layersOf(timeline, step), plan, constants, policy, options);
}

/** How long the link was busy with each bucket. */
function measuredSeconds({ constants }: Timeline, plan: AllReducePlan, { buckets }: RecordedStep) {
  const routes = planRoutes(plan, 1);
  return ({ id, collective, elements }: ScheduledBucket): number => {
    const { readyMs, endMs, busyMs, neededMs, waitedMs } = buckets[id]!;
    if (routes[id]?.by === 'channels') return busyMs / 1000;
    // The compute thread looks for small buckets only when it needs them. If it had to wait, others had sent theirs late.
    const formula = allReduceSeconds(collective, 4 * elements, plan, constants);
    if (waitedMs / 1000 <= formula) return formula;
    const sentMs = Math.max(readyMs, ...buckets.map((other) => (other.endMs <= neededMs ? other.endMs : 0)));
    return (endMs - sentMs) / 1000;
  };
}
