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

/** Lists a rank's allocations and releases during startup, its first update, a later update, and two validations. */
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
 * The allocations and releases of the schedules, in XLA's order: an execution's results from the largest to the
 * smallest, and then its scratch memory as one block (xla/service/buffer_assignment.cc).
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

/** Whether the requests fit both the whole pool and a slightly smaller one. Best fit can fail in either alone. */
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
