import { writeFileSync } from 'node:fs';
import { type DelayBreakdown, delayBreakdown } from '../communication/timeline/delay-breakdown.ts';
import {
  bucketLabel,
  type RecordedStep,
  type ReducedBucket,
  type Timeline,
} from '../communication/timeline/recorded-step.ts';
import { traceOf } from '../communication/timeline/trace.ts';

export { isSharded } from '../communication/timeline/recorded-step.ts';
export { bucketBytes } from '../communication/types.ts';

export interface Recording {
  timeline: Timeline;
  step: RecordedStep;
}

export interface StepAnalysis extends Recording {
  gap: DelayBreakdown;
  /** For each gradient bucket: the names of its layers, and the ids of the buckets that delayed its all-reduce. */
  buckets: { layers: string; queuedBehind: number[] }[];
}

export type DelayCause = keyof DelayBreakdown['causes'];

/** Explains why a step took longer than its theoretical minimum. Breaks the delay down by cause and by bucket. */
export function analyzeRecording({ timeline, step }: Recording): StepAnalysis {
  const buckets = step.buckets.map((_, id) => ({
    layers: bucketLabel(timeline, id),
    queuedBehind: aheadOf(step.buckets, id),
  }));
  return { timeline, step, gap: delayBreakdown(timeline, step), buckets };
}

function aheadOf(buckets: readonly ReducedBucket[], id: number): number[] {
  const { readyMs, startMs } = buckets[id]!;
  return buckets.flatMap((other, at) => (at !== id && other.startMs < startMs && other.endMs > readyMs ? [at] : []));
}

export function writeTrace(file: string, { timeline, step }: Recording): void {
  writeFileSync(file, JSON.stringify(traceOf(timeline, step)));
}
