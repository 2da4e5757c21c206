import type { Action } from './decision.ts';

/** The most concurrent requests of one job. More would queue in the rate limiter, and delay other jobs. */
const maxBatchSize = 16;
/**
 * A reconcile runs at most this many actions of one kind, so that a large job does not block others. The watch events
 * of its pods requeue the job, and the next plan contains the remaining actions.
 */
export const maxActionsPerReconcile = 128;

/**
 * Splits the actions of one reconcile into batches of concurrent requests. Consecutive writes to pods use
 * the Job controller's slow start: batch sizes double from 1, so that an invalid template or an exhausted quota costs
 * one request instead of one per pod. Any other action is a batch of its own.
 */
export function slowStartBatches(actions: readonly Action[]): Action[][] {
  const batches: Action[][] = [];
  let batch: Action[] = [];
  let size = 1;
  const counts = new Map<Action['kind'], number>();
  for (const action of actions) {
    const count = (counts.get(action.kind) ?? 0) + 1;
    counts.set(action.kind, count);
    if (count > maxActionsPerReconcile) continue;
    const continues = action.kind === batch[0]?.kind && action.kind.endsWith('Pod');
    if (!continues || batch.length === size) {
      size = continues ? Math.min(2 * size, maxBatchSize) : 1;
      batch = [];
      batches.push(batch);
    }
    batch.push(action);
  }
  return batches;
}
