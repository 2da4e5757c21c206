import { z } from 'zod';
import type { Operation } from '../schedule/predict-step.ts';
import { type AllReducePlan, type Bucket, collectives, type LinkConstants, phases } from '../types.ts';

/** Milliseconds since the recorded backward pass began. */
const ms = z.number();

/** What the compute thread is doing. `wait` is time blocked on communication. `between` is work between two steps. */
const activity = z.enum(['forward', 'backward', 'update', 'markReady', 'wait', 'between']);
export type Activity = z.output<typeof activity>;

const interval = z.object({
  kind: activity,
  /** Layer 1 is closest to the input. 0 means no particular layer, as in a wait for the other ranks' token counts. */
  layer: z.int().min(0),
  startMs: ms,
  endMs: ms,
});
export type Interval = z.output<typeof interval>;

const reducedBucket = z.object({
  /** When the bucket's last gradient was ready. */
  readyMs: ms,
  startMs: ms,
  /** A small bucket on a CPU ends once it is sent. Its sum is formed when it is needed. */
  endMs: ms,
  /** Time spent on this bucket between `startMs` and `endMs`, excluding preemptions. */
  busyMs: z.number(),
  /** When the compute thread requested the result. It then blocked for `waitedMs`. */
  neededMs: ms,
  waitedMs: z.number(),
  /** The NCCL calls that reduced the bucket, one for each chunk. Set only on a GPU. */
  launches: z.array(z.object({ elements: z.int().min(0), startMs: ms, endMs: ms })).optional(),
  /** The peer that this rank waited for longest. */
  latest: z.object({ rank: z.int().min(0), waitedMs: z.number() }).optional(),
});
export type ReducedBucket = z.output<typeof reducedBucket>;

/** A profiled step. It covers a backward pass and the next forward pass, which waits for the reduced gradients. */
export const recordedStep = z.object({
  /** One-based. */
  step: z.int().min(1),
  intervals: z.array(interval),
  /** The timings of each gradient bucket, in the same order as `timeline.buckets`. */
  buckets: z.array(reducedBucket),
});
export type RecordedStep = z.output<typeof recordedStep>;

/** The profiled steps of a rank, with the all-reduce plan and the network measurements needed to analyse them. */
export const timeline = z.object({
  rank: z.int().min(0),
  worldSize: z.int().min(2),
  ranksPerHost: z.int().min(1),
  /** Set if a step has several passes. A recording then covers the last backward pass and the next forward pass. */
  microBatches: z.int().min(2).optional(),
  order: z.enum(['Priority', 'FIFO']) satisfies z.ZodType<AllReducePlan['order']>,
  chunkBytes: z.number(),
  /** The network's latency and bandwidth, measured at startup. */
  constants: z.object({
    alphaSeconds: z.number(),
    betaSecondsPerByte: z.number(),
    localBetaSecondsPerByte: z.number().optional(),
    gammaSecondsPerByte: z.number(),
    overheadSeconds: z.number(),
    allReduceTimes: z
      .array(z.object({ bytes: z.number(), seconds: z.number() }))
      .min(1)
      .readonly()
      .optional(),
  }) satisfies z.ZodType<LinkConstants>,
  /** `layers[0]` is layer 1. */
  layers: z.array(z.object({ name: z.string(), gradientBytes: z.number() })),
  buckets: z.array(
    z.object({
      layer: z.int().min(1),
      elements: z.int().min(0),
      elementBytes: z.int().min(1).optional(),
      phase: z.enum(phases).optional(),
      collective: z.enum([...collectives, 'nccl']),
      reason: z.string(),
    }),
  ),
  steps: z.array(recordedStep),
  advice: z.string().optional(),
});
export type Timeline = z.output<typeof timeline>;

/** Selects the buckets that a timeline shows. Omits counters, such as token counts, and data sent only at startup. */
export function recordedBuckets<T extends Bucket>(buckets: readonly T[]): T[] {
  return buckets.filter(({ holdsCounts, runsOnlyAtStartup }) => !holdsCounts && !runsOnlyAtStartup);
}

/** Returns the time from the start of the backward pass to the end of the next forward pass. */
export function recordedSeconds({ intervals }: RecordedStep): number {
  return (intervals.at(-1)?.endMs ?? 0) / 1000;
}

/**
 * Replaces the estimated times of `operations` with measured times. For each activity and layer, the estimates are
 * scaled to match the mean time in the recorded `steps`. All micro-batches use the same scale factors.
 */
export function withMeasuredTimes(operations: readonly Operation[], steps: readonly RecordedStep[]): Operation[] {
  const keyOf = ({ kind, layer }: Pick<Interval, 'kind' | 'layer'>) => `${kind} ${layer}`;
  const work = operations.filter((operation) => 'seconds' in operation);
  const between = work.findIndex(({ kind }) => kind === 'between');
  const end = work.findIndex(({ kind }, at) => at > between && kind === 'backward');
  const measured = Map.groupBy(
    steps.flatMap(({ intervals }) => intervals),
    keyOf,
  );
  const factors = new Map<string, number>();
  for (const [key, like] of Map.groupBy(end < 0 ? work : work.slice(0, end), keyOf)) {
    const totalMs = (measured.get(key) ?? []).reduce((sum, { startMs, endMs }) => sum + endMs - startMs, 0);
    factors.set(key, totalMs / 1000 / steps.length / like.reduce((sum, { seconds }) => sum + seconds, 0));
  }
  return operations.map((each) =>
    'seconds' in each ? { ...each, seconds: each.seconds * (factors.get(keyOf(each)) ?? 1) } : each,
  );
}

export function isSharded({ buckets }: Timeline): boolean {
  return buckets.some(({ phase }) => phase !== undefined);
}

/** Labels a bucket with its layers, e.g. `conv2d1`, `conv2d1 … dense2` or `all-gather of dense2`. */
export function bucketLabel(timeline: Timeline, bucket: number): string {
  const { buckets, layers } = timeline;
  const { layer: first, phase } = buckets[bucket]!;
  if (phase === undefined && isSharded(timeline)) return 'all-reduce of norms';
  // A bucket's layers end where the next bucket of the same kind starts. There are two kinds: all-gathers carry
  // weights, and all other collectives carry gradients.
  const sendsWeights = phase === 'all-gather';
  const later = buckets.filter((other) => other.layer > first && (other.phase === 'all-gather') === sendsWeights);
  const next = Math.min(layers.length + 1, ...later.map(({ layer }) => layer));
  const nameOf = (layer: number) => layers[layer - 1]?.name || `layer ${layer}`;
  const names = next - first <= 1 ? nameOf(first) : `${nameOf(first)} … ${nameOf(next - 1)}`;
  return phase === undefined ? names : `${phase} of ${names}`;
}
