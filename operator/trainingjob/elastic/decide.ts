/** Decides the size of an elastic job. The states are those of the table in docs/design/operator-and-recovery.md. */

export interface SizeFacts {
  /** The current size. */
  replicas: number;
  /** The usable sizes, in ascending order. The last is the full size. */
  sizes: readonly number[];
  /** The number of pods in an admission of Kueue that the job has not used yet. */
  admitted?: number | undefined;
  /** The workers that have a node, if the others cannot get one. */
  placed?: number | undefined;
  /** How many more workers there is room for, while the job trains and could save a checkpoint. */
  spare?: number | undefined;
  /** How long a job may hold nodes on which it cannot train, while an autoscaler may be adding the others. */
  holdMs: number;
  /** How long the job took to start and restore its state, which is the price of a resize. Undefined if unknown. */
  startupMs: number | undefined;
  /** How long the job had been starting when it first failed. Undefined if it simply waits for its first nodes. */
  abortedStartMs: number | undefined;
  /** Growths of the last hours, including those that did not get their workers. */
  recentGrowths: number;
  /** Older jobs in Kueue that may want the same nodes. */
  olderRivals: number;
  /** Attempts that have ended with an eviction or a lost node. */
  recentDisruptions: number;
}

/** The scheduler needs this long to try all pods. */
export const minPatienceMs = 5000;
/** How long pods that are being deleted may take to free their nodes. */
const shortPatienceMs = 10_000;
/** How long a new job waits for its nodes, and the shortest wait before a job grows. */
const usualPatienceMs = 60_000;

/** The job changes to the size `to` once it has been in the state for `afterMs`. */
export interface SizeChange {
  state: 'Excluded' | 'Admitted' | 'Short' | 'Spare';
  to: number;
  afterMs: number;
}

/** A `Stranded` job has standby pods that are too few for any larger size. It deletes them after `afterMs`. */
export type SizeDecision = SizeChange | { state: 'Stranded'; afterMs: number } | { state: 'Steady' };

export function decideSize(facts: SizeFacts): SizeDecision {
  const { replicas, sizes, admitted, placed, spare = 0 } = facts;
  const largestUpTo = (limit: number) => sizes.findLast((size) => size <= limit);
  const change = (state: SizeChange['state'], to: number | undefined, afterMs = 0): SizeDecision =>
    to === undefined || to === replicas ? { state: 'Steady' } : { state, to, afterMs };

  if (!sizes.includes(replicas)) return change('Excluded', sizeInsteadOf(replicas, sizes));
  if (admitted !== undefined) return change('Admitted', largestUpTo(admitted));
  if (placed !== undefined) return change('Short', largestUpTo(placed), shrinkDelayMs(facts));
  const reachable = largestUpTo(replicas + spare);
  if (spare > 0 && reachable === replicas) return { state: 'Stranded', afterMs: facts.holdMs };
  return change('Spare', reachable, growthDelayMs(facts));
}

/** The largest usable size below an excluded one, else the smallest. */
export function sizeInsteadOf(excluded: number, sizes: readonly number[]): number {
  return sizes.findLast((size) => size < excluded) ?? sizes[0]!;
}

/**
 * A shrink that turns out to be needless costs one more start, for the growth. Most shortages last, so the job waits
 * for a quarter of that. Each further disruption halves the delay, or the job would keep waiting for a node that flaps.
 */
function shrinkDelayMs({ startupMs, abortedStartMs = Infinity, holdMs, recentDisruptions }: SizeFacts): number {
  // An aborted start includes the wait for nodes, so it cannot justify more than the usual patience.
  const priceMs = startupMs ?? Math.min(abortedStartMs, 4 * usualPatienceMs);
  const wantedMs = Math.max(shortPatienceMs, priceMs / 4);
  const patienceMs = Math.min(wantedMs, holdMs / 2);
  const shortenedMs = patienceMs / 2 ** Math.max(0, recentDisruptions - 1);
  return Math.max(shortenedMs, Math.min(patienceMs, minPatienceMs));
}

/** Each recent growth doubles the delay, so a flapping node takes an ever smaller share of the training time. */
function growthDelayMs({ startupMs = 0, holdMs, recentGrowths, olderRivals }: SizeFacts): number {
  // Rivals see a new node at the same moment, and must see each other's decision.
  const turnMs = olderRivals * minPatienceMs;
  return Math.max(Math.min(usualPatienceMs, holdMs / 2), startupMs) * 2 ** recentGrowths + turnMs;
}
