import { writeFileSync } from 'node:fs';
import { lowerBoundForLink, type Policy } from '../communication/schedule/predict-step.ts';
import type { LinkConstants } from '../communication/types.ts';
import { type DelayBreakdown, delayBreakdown } from '../timeline/delay-breakdown.ts';
import { bucketLabel, type RecordedStep, type ReducedBucket, type Timeline } from '../timeline/recorded-step.ts';
import { betweenSeconds, layersOf, recordedSeconds, replay } from '../timeline/replay.ts';
import { traceOf } from '../timeline/trace.ts';

export { bucketBytes } from '../communication/types.ts';
export { isSharded } from '../timeline/recorded-step.ts';

/** One recorded step and the timeline that contains it. */
export interface Recording {
  timeline: Timeline;
  step: RecordedStep;
}

export interface StepAnalysis extends Recording {
  gap: DelayBreakdown;
  /** By bucket id: the names of its layers, and the ids of the buckets that delayed its all-reduce. */
  buckets: { layers: string; queuedBehind: number[] }[];
}

export type DelayCause = keyof DelayBreakdown['causes'];

/** Attributes the time that a step took beyond its lower bound to causes and buckets. */
export function analyzeRecording({ timeline, step }: Recording): StepAnalysis {
  const buckets = step.buckets.map((_, id) => ({
    layers: bucketLabel(timeline, id),
    queuedBehind: aheadOf(step.buckets, id),
  }));
  return { timeline, step, gap: delayBreakdown(timeline, step), buckets };
}

/** Buckets that occupied the link while bucket `id` was ready but not yet started. */
function aheadOf(buckets: readonly ReducedBucket[], id: number): number[] {
  const { readyMs, startMs } = buckets[id]!;
  return buckets.flatMap((other, at) => (at !== id && other.startMs < startMs && other.endMs > readyMs ? [at] : []));
}

/** Writes a step in the Chrome trace event format. */
export function writeTrace(file: string, { timeline, step }: Recording): void {
  writeFileSync(file, JSON.stringify(traceOf(timeline, step)));
}

/** Undefined keeps the recorded value. */
interface LinkOverrides {
  bitsPerSecond: number | undefined;
  latencySeconds: number | undefined;
}

/** Simulated times of a recorded step with another link or all-reduce order. */
export interface StepReplay {
  recordedSeconds: number;
  /** Simulated time with the recorded settings, which indicates the simulation's accuracy. */
  replayedSeconds: number;
  changed: Record<Policy, { seconds: number; waitedSeconds: number }>;
  lowerBoundSeconds: number;
}

export function replayRecording({ timeline, step }: Recording, options: LinkOverrides): StepReplay {
  const constants = linkOf(timeline.constants, options);
  const under = (policy: Policy) => {
    const { seconds, waitedSeconds } = replay(timeline, step, { policy, ...(constants && { constants }) });
    return { seconds, waitedSeconds };
  };
  const link = constants ?? timeline.constants;
  return {
    recordedSeconds: recordedSeconds(step),
    replayedSeconds: replay(timeline, step).seconds,
    changed: { scheduled: under('scheduled'), fifo: under('fifo'), serial: under('serial') },
    lowerBoundSeconds: lowerBoundForLink(layersOf(timeline, step, []), timeline, link, betweenSeconds(step)),
  };
}

/** Returns undefined if nothing is overridden. */
function linkOf(measured: LinkConstants, { bitsPerSecond, latencySeconds }: LinkOverrides): LinkConstants | undefined {
  if (bitsPerSecond === undefined && latencySeconds === undefined) return undefined;
  return {
    ...measured,
    allReduceTimes: undefined,
    ...(bitsPerSecond !== undefined && { betaSecondsPerByte: 8 / bitsPerSecond }),
    ...(latencySeconds !== undefined && { alphaSeconds: latencySeconds }),
  };
}
