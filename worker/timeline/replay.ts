import { allReduceSeconds } from '../communication/schedule/cost.ts';
import { policyOf } from '../communication/schedule/delay-causes.ts';
import {
  type Layer,
  type Policy,
  type PredictedStep,
  predictStep,
  type StepOptions,
} from '../communication/schedule/predict-step.ts';
import { planRoutes, sliceBytesFor } from '../communication/schedule/routes.ts';
import { type AllReducePlan, bucketBytes, type LinkConstants, type ScheduledBucket } from '../communication/types.ts';
import type { Activity, RecordedStep, Timeline } from './recorded-step.ts';

/** What-if overrides for a replay. */
export interface Changes {
  constants?: LinkConstants;
  policy?: Policy;
}

/**
 * Per-layer compute times, including gradient copies and weight updates.
 * @param markReadySeconds time to copy and send gradients, starting with layer 1; missing entries count as 0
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

/** Total time that a layer spent in `activities`. */
export function secondsIn({ intervals }: RecordedStep, layer: number, activities: readonly Activity[]): number {
  const matching = intervals.filter((one) => one.layer === layer && activities.includes(one.kind));
  return matching.reduce((sum, { startMs, endMs }) => sum + (endMs - startMs) / 1000, 0);
}

/** Time between the backward pass and the next forward pass, spent finishing the step and fetching a batch. */
export function betweenSeconds({ intervals }: RecordedStep): number {
  // Kernels that run before the first layer are recorded as layer 0.
  const others = intervals.filter(({ kind, layer }) => kind === 'between' || (layer === 0 && kind !== 'wait'));
  return others.reduce((sum, { startMs, endMs }) => sum + (endMs - startMs) / 1000, 0);
}

/** From the beginning of the backward pass to the end of the next forward pass. */
export function recordedSeconds({ intervals }: RecordedStep): number {
  return (intervals.at(-1)?.endMs ?? 0) / 1000;
}

/** Reconstructs the recorded plan. A different `link` changes the slice size but not the collectives. */
export function planOf(
  { worldSize, ranksPerHost, order, awaitsAll, fixedChunkBytes, chunkBytes, buckets, constants }: Timeline,
  link = constants,
): AllReducePlan {
  const numbered = buckets.map((bucket, id) => ({ ...bucket, id, parts: [] }));
  const sizes = { fixedChunkBytes, chunkBytes, sliceBytes: sliceBytesFor(link) };
  return { worldSize, ranksPerHost, order, awaitsAll, ...sizes, buckets: numbered };
}

/** The launch order of a step on GPUs. Undefined on CPUs. */
export function launchesOf({ buckets }: RecordedStep): StepOptions['launches'] {
  const all = buckets.flatMap(({ launches = [] }, bucket) => launches.map((launch) => ({ ...launch, bucket })));
  return all.length === 0 ? undefined : all.toSorted((a, b) => a.startMs - b.startMs);
}

/**
 * Simulates a recorded step with its measured compute times. Link times are the measured ones, or come from cost.ts if
 * the link constants are overridden.
 */
export function replay(timeline: Timeline, step: RecordedStep, changes: Changes = {}): PredictedStep {
  const { constants = timeline.constants } = changes;
  const plan = planOf(timeline, constants);
  const policy = changes.policy ?? policyOf(plan);
  const options: StepOptions = { betweenSeconds: betweenSeconds(step) };
  if (changes.constants === undefined) options.secondsOf = measuredSeconds(timeline, plan, step);
  if (changes.constants === undefined && policy === policyOf(plan)) options.launches = launchesOf(step);
  return predictStep(layersOf(timeline, step), plan, constants, policy, options);
}

/** How long the link was busy with each bucket. */
function measuredSeconds({ constants }: Timeline, plan: AllReducePlan, { buckets }: RecordedStep) {
  const routes = planRoutes(plan, 1);
  return ({ id, collective, ...size }: ScheduledBucket): number => {
    const { readyMs, endMs, busyMs, neededMs, waitedMs } = buckets[id]!;
    if (collective === 'nccl' || routes[id]?.by === 'channels') return busyMs / 1000;
    // The compute thread reads small buckets only when it needs them. Any wait means that a peer sent late.
    const formula = allReduceSeconds(collective, bucketBytes(size), plan, constants);
    if (waitedMs / 1000 <= formula) return formula;
    const sentMs = Math.max(readyMs, ...buckets.map((other) => (other.endMs <= neededMs ? other.endMs : 0)));
    return (endMs - sentMs) / 1000;
  };
}
