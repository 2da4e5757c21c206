import type { Action } from './decision.ts';
import type { Job } from './desired/labels.ts';

/** Limits the concurrent API requests of one job. Further requests would fill the rate limiter and delay other jobs. */
const maxBatchSize = 16;
/**
 * A reconcile runs at most this many actions of one kind, so that a large job does not block other jobs. The resulting
 * pod events requeue the job, and the next reconcile runs the remaining actions.
 */
export const maxActionsPerReconcile = 128;
const maxSpecLengthPerReconcile = 2 ** 20;

/** How many pods one reconcile builds. Each pod holds a copy of the spec, so a large spec allows fewer pods. */
export function maxPodsPerReconcile({ spec }: Job): number {
  return Math.min(maxActionsPerReconcile, Math.ceil(maxSpecLengthPerReconcile / JSON.stringify(spec).length));
}

/**
 * Splits the actions of one reconcile into batches of concurrent requests. Consecutive pod writes use the slow start of
 * the Kubernetes Job controller: batch sizes double, starting at 1. An invalid template or an exhausted quota then
 * fails only one request, instead of one request per pod. Every other action gets its own batch.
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
