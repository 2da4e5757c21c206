import { writeFileSync } from 'node:fs';
import type { Policy } from '../communication/schedule/predict-step.ts';
import { shortestOver } from '../communication/schedule/predict-step.ts';
import type { LinkConstants } from '../communication/types.ts';
import { type Gap, gapOf } from '../timeline/gap.ts';
import { layersIn } from '../timeline/layer-names.ts';
import type { RecordedStep, ReducedBucket, Timeline } from '../timeline/recorded-step.ts';
import { betweenSeconds, layersOf, recordedSeconds, replay } from '../timeline/replay.ts';
import { traceOf } from '../timeline/trace.ts';

/** One recorded step and the timeline that contains it. */
export interface Recording {
  timeline: Timeline;
  step: RecordedStep;
}

export interface StepAnalysis extends Recording {
  gap: Gap;
  /** By bucket id: the names of its layers, and the ids of the buckets that delayed its all-reduce. */
  buckets: { layers: string; queuedBehind: number[] }[];
}

export type DelayCause = keyof Gap['causes'];

/** Attributes the time that a step took beyond its lower bound to causes and buckets. */
export function analyzeRecording({ timeline, step }: Recording): StepAnalysis {
  const buckets = step.buckets.map((_, id) => ({
    layers: layersIn(timeline, id),
    queuedBehind: aheadOf(step.buckets, id),
  }));
  return { timeline, step, gap: gapOf(timeline, step), buckets };
}

/** Buckets that the link carried after `id` was ready and before it was sent. */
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

/** A recorded step over another link, or in another order. */
export interface StepReplay {
  recordedSeconds: number;
  /** The recorded step, replayed without a change: shows how accurate a replay is. */
  replayedSeconds: number;
  changed: Record<Policy, { seconds: number; waitedSeconds: number }>;
  shortestSeconds: number;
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
    shortestSeconds: shortestOver(layersOf(timeline, step, []), timeline, link, betweenSeconds(step)),
  };
}

/** Undefined where the link stays as it was. */
function linkOf(measured: LinkConstants, { bitsPerSecond, latencySeconds }: LinkOverrides): LinkConstants | undefined {
  if (bitsPerSecond === undefined && latencySeconds === undefined) return undefined;
  return {
    ...measured,
    ...(bitsPerSecond !== undefined && { betaSecondsPerByte: 8 / bitsPerSecond }),
    ...(latencySeconds !== undefined && { alphaSeconds: latencySeconds }),
  };
}
