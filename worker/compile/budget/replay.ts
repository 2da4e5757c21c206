import type { Graph, Node } from '../../graph/graph.ts';
import { BestFitAllocator } from '../../memory/best-fit.ts';
import type { Schedule } from '../../memory/event.ts';
import { definedBy } from '../../memory/lifetimes.ts';
import type { Plan } from '../../memory/plan.ts';

/* A plan's allocations are known in advance, so a replay tells whether fragmentation will exhaust a GPU's pool. */

/** An allocation, or without `bytes` the release of the one with this `id`. */
export interface MemoryRequest {
  id: number | 'scratch' | 'resident';
  bytes?: number;
}

interface ReplayedJob {
  graph: Graph;
  plan: Plan;
  evaluation: { graph: Graph; schedule: Schedule } | undefined;
}

/** The peak bytes that each node of a graph allocates. */
type BytesOf = (graph: Graph) => (node: Node) => number;

/**
 * A rank's allocations and releases during its start, a first and a later update, and a validation before and after.
 */
export function requestsOf({ graph, plan, evaluation }: ReplayedJob, bytesOf: BytesOf): MemoryRequest[] {
  // Resident tensors are allocated first and never freed, so they leave no holes.
  const resident: MemoryRequest = { id: 'resident', bytes: plan.baseBytes };
  const update = (start: 'first' | 'steady') =>
    plan.accumulating === undefined ? [plan[start]] : [plan.accumulating[start], plan.first];
  const schedules = [...update('first'), ...update('steady'), plan.drain];
  const prologue = plan.prologue ? stepRequests(graph, [plan.prologue], bytesOf) : [];
  const validation = evaluation ? stepRequests(evaluation.graph, [evaluation.schedule], bytesOf) : [];
  return [resident, ...prologue, ...validation, ...stepRequests(graph, schedules, bytesOf), ...validation];
}

/**
 * XLA allocates an execution's results from the largest to the smallest, and then its scratch memory in one piece
 * (xla/service/buffer_assignment.cc).
 */
function stepRequests(graph: Graph, schedules: readonly Schedule[], bytesOf: BytesOf): MemoryRequest[] {
  const nodeBytes = bytesOf(graph);
  const events = schedules.flatMap((schedule) => schedule.events);
  return events.flatMap((event): MemoryRequest[] => {
    if (event.kind === 'free') return [{ id: event.value }];
    const results = definedBy(graph, event).map((id) => ({ id, bytes: graph.values[id]!.bytes }));
    if (event.kind !== 'run') return results;
    const resultBytes = results.reduce((sum, { bytes }) => sum + bytes, 0);
    const scratchBytes = nodeBytes(graph.nodes[event.node]!) - resultBytes;
    return [
      ...results.toSorted((a, b) => b.bytes - a.bytes),
      { id: 'scratch', bytes: scratchBytes },
      { id: 'scratch' },
    ];
  });
}

/** The share of its pool that a plan must leave unused, because the replay only models the allocator. */
const spareShare = 0.01;

/** Whether the requests fit the pool both with and without its spare share. Best fit can fail in the larger pool. */
export function fitsPoolSafely(requests: readonly MemoryRequest[], poolBytes: number): boolean {
  return fitsPool(requests, poolBytes) && fitsPool(requests, (1 - spareShare) * poolBytes);
}

/** Whether XLA's allocator can serve all requests from a pool. */
export function fitsPool(requests: readonly MemoryRequest[], poolBytes: number): boolean {
  const allocator = new BestFitAllocator(poolBytes);
  const addresses = new Map<MemoryRequest['id'], number>();
  for (const { id, bytes } of requests) {
    if (bytes === undefined) {
      if (addresses.has(id)) allocator.free(addresses.get(id)!);
      addresses.delete(id);
    } else if (bytes > 0) {
      const address = allocator.allocate(bytes);
      if (address === undefined) return false;
      addresses.set(id, address);
    }
  }
  return true;
}
