import type { Graph, ValueId } from '../graph/graph.ts';
import type { Event } from './event.ts';
import { definedBy } from './lifetimes.ts';
import { RefCounts } from './ref-counts.ts';

/**
 * Returns two byte counts for a step. `allocatedBytes` is the total that the step allocates. `plannedBytes` is the part
 * of that total that could reuse memory freed earlier in the step. The difference is the new memory that a perfect
 * allocator would need. Neither count includes kernel scratch memory or tensors that outlive the step.
 */
export function plannedReuse(graph: Graph, events: readonly Event[]): { allocatedBytes: number; plannedBytes: number } {
  const live = new RefCounts(graph);
  for (const { value } of [...graph.variables, ...graph.constants]) live.retain(value);
  const bytesOf = (root: ValueId | undefined) => (root === undefined ? 0 : (graph.values[root]?.bytes ?? 0));
  let allocatedBytes = 0;
  let plannedBytes = 0;
  let pool = 0;
  const make = (root: ValueId | undefined): void => {
    const taken = Math.min(pool, bytesOf(root));
    pool -= taken;
    plannedBytes += taken;
    allocatedBytes += bytesOf(root);
  };
  for (const event of events) {
    if (event.kind === 'free') pool += bytesOf(live.release(event.value));
    else for (const value of definedBy(graph, event)) make(live.retain(value));
  }
  return { allocatedBytes, plannedBytes };
}
