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
  /** How long a shortage lasts before the job shrinks, and the shortest wait before it grows. */
  patienceMs: number;
  /** How long the current attempt took to start, which is the price of a resize. */
  startupMs: number;
  recentGrowths: number;
  /** Attempts that have ended with an eviction or a lost node. */
  recentDisruptions: number;
}

/** The scheduler needs this long to try all pods. */
const minPatienceMs = 5000;

/** The job changes to the size `to` once it has been in the state for `afterMs`. */
export type SizeDecision =
  | { state: 'Steady' }
  | { state: 'Excluded' | 'Admitted' | 'Short' | 'Spare'; to: number; afterMs: number };

export function decideSize(facts: SizeFacts): SizeDecision {
  const { replicas, sizes, admitted, placed, spare = 0, patienceMs, startupMs, recentGrowths } = facts;
  const largestUpTo = (limit: number) => sizes.findLast((size) => size <= limit);
  const change = (state: Exclude<SizeDecision['state'], 'Steady'>, to = replicas, afterMs = 0): SizeDecision =>
    to === replicas ? { state: 'Steady' } : { state, to, afterMs };

  if (!sizes.includes(replicas)) return change('Excluded', largestUpTo(replicas) ?? sizes[0]);
  if (admitted !== undefined) return change('Admitted', largestUpTo(admitted));
  if (placed !== undefined) {
    // Each further disruption halves the wait. Otherwise the job would keep waiting for a node that flaps quickly.
    const shortenedMs = patienceMs / 2 ** Math.max(0, facts.recentDisruptions - 1);
    return change('Short', largestUpTo(placed), Math.max(shortenedMs, Math.min(patienceMs, minPatienceMs)));
  }
  // Each recent growth doubles the wait, so a flapping node takes an ever smaller share of the training time.
  return change('Spare', largestUpTo(replicas + spare), Math.max(patienceMs, startupMs) * 2 ** recentGrowths);
}
