import type { Bucket, Order } from '../types.ts';

/*
 * The trial of both orders. The cost model can be wrong about a network: NCCL picks its algorithm by size, so the parts
 * of a split bucket may be slower than the whole. A job that can gain from the order therefore times both orders early
 * in each attempt, and keeps the faster one.
 *
 * The order of a step depends only on the step's number, and the decision only on times that are summed over all ranks.
 * The ranks therefore cannot disagree.
 */

export interface TrialConditions {
  /** `communication.order`. */
  statedOrder: Order | undefined;
  /** The result of `orderObstacle` in comparison.ts. */
  obstacle: string | undefined;
  device: 'cpu' | 'gpu';
  deterministic: boolean | undefined;
}

export function triesOrders({ statedOrder, obstacle, device, deterministic }: TrialConditions): boolean {
  // NCCL's sums depend on where a bucket is split, and the two orders split buckets differently.
  const wouldChangeSums = device === 'gpu' && deterministic === true;
  return statedOrder === undefined && obstacle === undefined && !wouldChangeSums;
}

const blockSteps = 5;
/** The blocks alternate as in ABBA, so that neither a drift nor a periodic checkpoint favors one order. */
const blocks: readonly Order[] = ['FIFO', 'Priority', 'Priority', 'FIFO', 'FIFO', 'Priority', 'Priority', 'FIFO'];

/** Returns the order of each step of the longest trial that fits into `availableSteps`. Empty if none fits. */
export function trialOrders(availableSteps: number): Order[] {
  const whole = blocks.flatMap((order) => Array<Order>(blockSteps).fill(order));
  const half = whole.slice(0, whole.length / 2);
  return [whole, half].find(({ length }) => length <= availableSteps) ?? [];
}

/** Returns the bucket in which the ranks sum two values for each step of the trial: its time, and its disturbance. */
export function trialBucket(id: number): Bucket {
  return { id, layer: 1, elements: 2 * blocks.length * blockSteps, parts: [], holdsCounts: true };
}

export interface TrialStep {
  order: Order;
  seconds: number;
  /** Whether a validation, a checkpoint or a snapshot on any rank has changed the step's time. */
  isDisturbed: boolean;
}

export interface TrialResult {
  /** The order for the rest of the attempt. */
  order: Order;
  /** The typical time of a step in each order. Unset if too few steps were undisturbed. */
  measured?: { prioritySeconds: number; fifoSeconds: number };
}

const minTimedSteps = 4;
const minFifoSpeedup = 1.05;
/** A difference is beyond the noise if it exceeds this many standard errors. */
const minStandardErrors = 2;

/** Chooses FIFO order if it is at least 5 % faster, and if that difference is beyond the noise. */
export function decideOrder(steps: readonly TrialStep[]): TrialResult {
  // A step waits for the gradients of the step before, so the first step after a change has a part of each order.
  const timed = steps.filter(({ order, isDisturbed }, at) => !isDisturbed && order === steps[at - 1]?.order);
  const secondsIn = (order: Order) => timed.filter((step) => step.order === order).map(({ seconds }) => seconds);
  const priorityTimes = secondsIn('Priority');
  const fifoTimes = secondsIn('FIFO');
  if (Math.min(priorityTimes.length, fifoTimes.length) < minTimedSteps) return { order: 'Priority' };

  const priority = trimmedMean(priorityTimes);
  const fifo = trimmedMean(fifoTimes);
  const noiseSeconds = minStandardErrors * Math.hypot(priority.standardError, fifo.standardError);
  const isFifoFaster = priority.mean >= minFifoSpeedup * fifo.mean && priority.mean - fifo.mean > noiseSeconds;
  return {
    order: isFifoFaster ? 'FIFO' : 'Priority',
    measured: { prioritySeconds: priority.mean, fifoSeconds: fifo.mean },
  };
}

/** The share of the values that is dropped at each end. */
const trimmedShare = 0.2;

/**
 * A mean that ignores a few outliers, such as a step that waited for its data. Its standard error comes from the
 * winsorized variance (Yuen, "The two-sample trimmed t for unequal population variances", 1974).
 */
function trimmedMean(values: readonly number[]): { mean: number; standardError: number } {
  const trimmed = Math.floor(trimmedShare * values.length);
  const kept = values.toSorted((a, b) => a - b).slice(trimmed, values.length - trimmed);
  const winsorized = values.map((value) => Math.min(Math.max(value, kept[0]!), kept.at(-1)!));
  const center = sumOf(winsorized) / winsorized.length;
  const sumOfSquares = sumOf(winsorized.map((value) => (value - center) ** 2));
  return {
    mean: sumOf(kept) / kept.length,
    standardError: Math.sqrt(sumOfSquares / (kept.length * (kept.length - 1))),
  };
}

function sumOf(values: readonly number[]): number {
  return values.reduce((sum, value) => sum + value, 0);
}
