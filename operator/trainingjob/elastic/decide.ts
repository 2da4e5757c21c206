/** Decides how many workers an elastic job runs. docs/design/kueue-and-elastic-jobs.md has a table of the states. */

export interface SizeFacts {
  replicas: number;
  /** The worker counts that the job can run with, in ascending order. The last entry is the job's maximum. */
  sizes: readonly number[];
  /** The number of pods that Kueue has admitted. Undefined again once the job has started with those pods. */
  admitted?: number | undefined;
  /** The number of workers that are scheduled on a node. Set only if some workers are unschedulable. */
  placed?: number | undefined;
  /** How many more workers the cluster has room for. Zero unless the job is training and can save a checkpoint. */
  spare?: number | undefined;
  /** How long a partially scheduled job may hold its nodes while it waits for an autoscaler to add more nodes. */
  holdMs: number;
  /** How long the job took to start and restore its state, if known. Each resize costs this time again. */
  startupMs: number | undefined;
  /** The time from the job's start to its first failure. Undefined if the job has never failed. */
  abortedStartMs: number | undefined;
  /** How many times the job has tried to grow in the last few hours. Unsuccessful tries count too. */
  recentGrowths: number;
  /** The number of older Kueue jobs that are also waiting to grow. They may compete with this job for nodes. */
  olderCompetitors: number;
  /** The number of recent attempts that ended with an eviction or a lost node. */
  recentDisruptions: number;
}

/** The shortest wait before a job shrinks, because the scheduler needs this long to try all pods. */
export const minPatienceMs = 5000;
/**
 * A job normally waits at least this long before it shrinks, so that terminating pods have time to free their nodes.
 * The wait is shorter only if `holdMs` is small or the job was disrupted repeatedly.
 */
const shortPatienceMs = 10_000;
/** The usual wait before a resize. It applies when a new job is missing nodes, and before a job grows. */
const usualPatienceMs = 60_000;

/** A pending resize. The job changes to the size `to` once it has been in `state` for `afterMs`. */
export interface SizeChange {
  state: 'Excluded' | 'Admitted' | 'Short' | 'Spare';
  to: number;
  afterMs: number;
}

/**
 * Standby pods are idle pods that reserve nodes for more workers. If they have reserved some nodes, but too few for the
 * job's next larger size, the job is `Stranded`. The operator then deletes the standby pods after `afterMs`.
 */
export type SizeDecision = SizeChange | { state: 'Stranded'; afterMs: number } | { state: 'Steady' };

export function decideSize(facts: SizeFacts): SizeDecision {
  const { replicas, sizes, admitted, placed, spare = 0 } = facts;
  const largestUpTo = (limit: number) => sizes.findLast((size) => size <= limit);
  const change = (state: SizeChange['state'], to: number | undefined, afterMs = 0): SizeDecision =>
    to === undefined || to === replicas ? { state: 'Steady' } : { state, to, afterMs };

  if (!sizes.includes(replicas)) return change('Excluded', largestUpTo(replicas) ?? sizes[0]);
  if (admitted !== undefined) return change('Admitted', largestUpTo(admitted));
  if (placed !== undefined) return change('Short', largestUpTo(placed), shrinkDelayMs(facts));
  const reachable = largestUpTo(replicas + spare);
  if (spare > 0 && reachable === replicas) return { state: 'Stranded', afterMs: facts.holdMs };
  return change('Spare', reachable, growthDelayMs(facts));
}

/**
 * How long a job waits for missing workers before it shrinks. Waiting pays off if the workers arrive soon, because a
 * job that has shrunk must restart once more to grow back. But most node shortages last a long time, so the job waits
 * for only a quarter of its startup time. Repeated disruptions suggest a flapping node, so each recent disruption after
 * the first halves the wait.
 */
function shrinkDelayMs({ startupMs, abortedStartMs = Infinity, holdMs, recentDisruptions }: SizeFacts): number {
  // If `startupMs` is unknown, use the time until the first failure. That time includes waiting for nodes, so cap it.
  const priceMs = startupMs ?? Math.min(abortedStartMs, 4 * usualPatienceMs);
  const wantedMs = Math.max(shortPatienceMs, priceMs / 4);
  const patienceMs = Math.min(wantedMs, holdMs / 2);
  const shortenedMs = patienceMs / 2 ** Math.max(0, recentDisruptions - 1);
  return Math.max(shortenedMs, Math.min(patienceMs, minPatienceMs));
}

/** How long a job waits before it grows. Each recent growth doubles the delay, in case a node is flapping. */
function growthDelayMs({ startupMs = 0, holdMs, recentGrowths, olderCompetitors }: SizeFacts): number {
  // All jobs notice a new node at the same time. Delay younger jobs, so that older jobs can claim the node first.
  const turnMs = olderCompetitors * minPatienceMs;
  return Math.max(Math.min(usualPatienceMs, holdMs / 2), startupMs) * 2 ** recentGrowths + turnMs;
}
