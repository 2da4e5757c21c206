/** Decides the size of an elastic job. The states are those of the table in docs/design/operator-and-recovery.md. */

export interface SizeFacts {
  replicas: number;
  /** The usable sizes, in ascending order. The last is the full size. */
  sizes: readonly number[];
  /** The number of pods that Kueue has admitted, if the job has not started on that admission yet. */
  admitted?: number | undefined;
  /** The number of workers that have a node. Set only if the other workers cannot get a node. */
  placed?: number | undefined;
  /** How many more workers would fit. Zero unless the job trains and could save a checkpoint. */
  spare?: number | undefined;
  /** How long a partially scheduled job may keep its nodes, while an autoscaler may be adding the missing ones. */
  holdMs: number;
  /** How long the job took to start and restore its state, which is the price of a resize. Undefined if unknown. */
  startupMs: number | undefined;
  /** The time from the job's start to its first failure. Undefined if the job has never failed. */
  abortedStartMs: number | undefined;
  /** How often the job has tried to grow in the last hours, whether or not it got the workers. */
  recentGrowths: number;
  /** The number of older jobs in Kueue that also wait to grow, and so may want the same nodes. */
  olderCompetitors: number;
  /** The number of recent attempts that ended with an eviction or a lost node. */
  recentDisruptions: number;
}

/** The shortest wait before a job shrinks, because the scheduler needs this long to try all pods. */
export const minPatienceMs = 5000;
/** How long pods that are being deleted may take to free their nodes. */
const shortPatienceMs = 10_000;
/** How long a new job waits for its nodes, and the shortest wait before a job grows. */
const usualPatienceMs = 60_000;

/** A pending resize. The job changes to the size `to` once it has been in `state` for `afterMs`. */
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

/** The size to use in place of an excluded size: the largest usable size below it, or else the smallest usable size. */
export function sizeInsteadOf(excluded: number, sizes: readonly number[]): number {
  return sizes.findLast((size) => size < excluded) ?? sizes[0]!;
}

/**
 * How long a job waits for missing workers before it shrinks. Shrinking too early costs an extra startup to grow back,
 * but most shortages last long, so the job waits for only a quarter of its startup time. Each further recent disruption
 * halves the delay, so that the job does not keep waiting for a flapping node.
 */
function shrinkDelayMs({ startupMs, abortedStartMs = Infinity, holdMs, recentDisruptions }: SizeFacts): number {
  // Without a startup time, use the time until the first failure. Cap it, because it includes the wait for nodes.
  const priceMs = startupMs ?? Math.min(abortedStartMs, 4 * usualPatienceMs);
  const wantedMs = Math.max(shortPatienceMs, priceMs / 4);
  const patienceMs = Math.min(wantedMs, holdMs / 2);
  const shortenedMs = patienceMs / 2 ** Math.max(0, recentDisruptions - 1);
  return Math.max(shortenedMs, Math.min(patienceMs, minPatienceMs));
}

/** How long a job waits before it grows. Each recent growth doubles the delay, in case a node is flapping. */
function growthDelayMs({ startupMs = 0, holdMs, recentGrowths, olderCompetitors }: SizeFacts): number {
  // Jobs see a new node at the same moment. Younger jobs wait longer, so that they see what older jobs have decided.
  const turnMs = olderCompetitors * minPatienceMs;
  return Math.max(Math.min(usualPatienceMs, holdMs / 2), startupMs) * 2 ** recentGrowths + turnMs;
}
