import type { Machine } from '../machine.ts';
import type { Strategy } from './strategy.ts';

/*
 * The planner's policy. compile/estimator.ts says what a strategy costs on a machine. This file says whether that fits,
 * and which of two strategies is better.
 */

/** The time of one optimizer update. */
export interface UpdateTime {
  /** Kernels, including recomputation, the optimizer and copies to and from the buffers of collectives. */
  computeSeconds: number;
  /** Communication that computation does not hide. */
  exposedSeconds: number;
}

/** What a strategy costs on a machine. */
export interface Estimate extends UpdateTime {
  /** The peak of a rank, including everything that counts against the budget. */
  deviceBytes: number;
  /** The part of `deviceBytes` that is always in use: weights, optimizer state and the buffers of collectives. */
  residentBytes: number;
  /** The host memory of a pod. */
  hostBytes: number;
  /** Set if weights are sharded across pods. Rank 0 cannot then save them all, so pods must share their storage. */
  needsSharedStorage: boolean;
  /** The time of recomputation as a fraction of the forward pass. */
  recomputedFraction: number;
}

export interface Candidate extends Estimate {
  strategy: Strategy;
}

export type Constraint = 'deviceMemory' | 'sharedStorage' | 'hostMemory';

export function updateSeconds({ computeSeconds, exposedSeconds }: UpdateTime): number {
  return computeSeconds + exposedSeconds;
}

/** Lists the constraints that a strategy violates, most severe first. The list is empty if the strategy fits. */
export function unmetConstraints(estimate: Estimate, machine: Machine): Constraint[] {
  const unmet: Constraint[] = [];
  if (estimate.deviceBytes > machine.deviceBytes) unmet.push('deviceMemory');
  if (estimate.needsSharedStorage && !machine.hasSharedStorage) unmet.push('sharedStorage');
  if (estimate.hostBytes > machine.hostBytes) unmet.push('hostMemory');
  return unmet;
}

/**
 * Whether a job can start. Too little host memory only causes a warning, because a memory request is not a limit, and
 * the estimate includes a generous allowance for the runtime.
 */
export function canRun(estimate: Estimate, machine: Machine): boolean {
  return unmetConstraints(estimate, machine).every((constraint) => constraint === 'hostMemory');
}

/** The speedup that sharding must bring to be chosen, because a sharded job loses its in-memory snapshots. */
const minShardingSpeedup = 1.1;
/** Times that differ by a smaller factor count as equal. */
export const timeResolution = 1.02;
/** Amounts of host memory that differ by a smaller factor count as equal. */
const hostResolution = 1.1;

/**
 * Whether `a` is better than `b`. The first rule that tells them apart decides:
 *
 * 1. It meets a constraint that `b` violates, or comes closer to a memory limit that both violate.
 * 2. Its update takes less time.
 * 3. It computes less, and so is faster if the link turns out faster than assumed.
 */
export function isBetter(a: Candidate, b: Candidate, machine: Machine): boolean {
  const unmetByA = unmetConstraints(a, machine);
  const unmetByB = unmetConstraints(b, machine);
  for (const constraint of ['deviceMemory', 'sharedStorage', 'hostMemory'] as const) {
    if (unmetByA.includes(constraint) !== unmetByB.includes(constraint)) return unmetByB.includes(constraint);
    if (!unmetByA.includes(constraint)) continue;
    if (constraint === 'deviceMemory') return a.deviceBytes < b.deviceBytes;
    if (constraint === 'hostMemory' && differ(a.hostBytes, b.hostBytes, hostResolution))
      return a.hostBytes < b.hostBytes;
  }
  const secondsOfA = updateSeconds(a);
  const secondsOfB = updateSeconds(b);
  if (isSharded(a) && !isSharded(b)) return minShardingSpeedup * secondsOfA < secondsOfB;
  if (isSharded(b) && !isSharded(a)) return secondsOfA <= minShardingSpeedup * secondsOfB;
  if (differ(secondsOfA, secondsOfB, timeResolution)) return secondsOfA < secondsOfB;
  return a.computeSeconds < b.computeSeconds;
}

/** The time that a change adds to an update. Extra computation counts even if it overlaps with communication. */
export function addedSeconds(before: UpdateTime, after: UpdateTime): number {
  return after.computeSeconds - before.computeSeconds + Math.max(0, after.exposedSeconds - before.exposedSeconds);
}

function isSharded({ strategy }: Candidate): boolean {
  return strategy.sharding !== 'None';
}

function differ(a: number, b: number, factor: number): boolean {
  return Math.max(a, b) > factor * Math.min(a, b);
}

/** Names the techniques of a strategy for the user. */
export function describeCandidate({ strategy, recomputedFraction }: Candidate): string {
  const { forwardSegments, lossChunks, microBatches, sharding, regathered } = strategy;
  const percent = Math.ceil(100 * recomputedFraction);
  return [
    ...(sharding === 'None' ? [] : [`${sharding} sharding`]),
    ...(regathered > 0 ? [`gather ${100 * regathered} % of the weights again`] : []),
    percent === 0 ? 'no recomputation' : `recompute ${percent} % of the forward pass`,
    ...(lossChunks > 1 ? [`loss in ${lossChunks} chunks`] : []),
    ...(microBatches > 1 ? [`${microBatches} micro-batches`] : []),
    ...(forwardSegments > 1 ? [`about ${forwardSegments} forward segments`] : []),
  ].join(', ');
}
