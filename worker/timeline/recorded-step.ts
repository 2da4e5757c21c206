import { z } from 'zod';
import { type AllReducePlan, collectives, type LinkConstants } from '../communication/types.ts';

/** Milliseconds since the recorded backward pass began. */
const ms = z.number();

/**
 * What a rank's compute thread does: passes of layers, updates by sums, handing gradients over, waiting for a sum, and
 * everything between two steps.
 */
const activity = z.enum(['forward', 'backward', 'update', 'markReady', 'wait', 'between']);
export type Activity = z.output<typeof activity>;

const stretch = z.object({
  does: activity,
  /** Layer 1 is nearest to the input. 0 stands for no particular layer. */
  layer: z.int().min(0),
  startMs: ms,
  endMs: ms,
});
export type Stretch = z.output<typeof stretch>;

const reducedBucket = z.object({
  /** When the last of its gradients was ready. */
  readyMs: ms,
  startMs: ms,
  endMs: ms,
  /** Time from `startMs` to `endMs` in which the rank worked on this bucket, and on none that was more urgent. */
  busyMs: z.number(),
  /** When the compute thread asked for the sum. It then waited for `waitedMs`. */
  neededMs: ms,
  waitedMs: z.number(),
  /** The rank for which this one waited longest during the exchange. */
  latest: z.object({ rank: z.int().min(0), waitedMs: z.number() }).optional(),
});
export type ReducedBucket = z.output<typeof reducedBucket>;

/** One step of a rank: its backward pass, and the next forward pass, which needs the sums of its gradients. */
export const recordedStep = z.object({
  /** Counted from 1. */
  step: z.int().min(1),
  stretches: z.array(stretch),
  /** In the order of the plan's buckets. */
  buckets: z.array(reducedBucket),
});
export type RecordedStep = z.output<typeof recordedStep>;

/** Recorded steps, with everything that is needed to explain them. */
export const timeline = z.object({
  rank: z.int().min(0),
  worldSize: z.int().min(2),
  ranksPerHost: z.int().min(1),
  order: z.enum(['Priority', 'FIFO']) satisfies z.ZodType<AllReducePlan['order']>,
  chunkBytes: z.number(),
  /** As measured at the start. */
  constants: z.object({
    alphaSeconds: z.number(),
    betaSecondsPerByte: z.number(),
    localBetaSecondsPerByte: z.number().optional(),
    gammaSecondsPerByte: z.number(),
    overheadSeconds: z.number(),
  }) satisfies z.ZodType<LinkConstants>,
  /** From layer 1 on. */
  layers: z.array(z.object({ name: z.string(), gradientBytes: z.number() })),
  buckets: z.array(
    z.object({
      layer: z.int().min(1),
      elements: z.int().min(0),
      collective: z.enum(collectives),
      reason: z.string(),
    }),
  ),
  /** In the order of the training. */
  steps: z.array(recordedStep),
});
export type Timeline = z.output<typeof timeline>;
