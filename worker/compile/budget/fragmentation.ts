import type { Graph, Node } from '../../graph/graph.ts';
import { BestFitAllocator } from '../../memory/best-fit.ts';
import type { Schedule } from '../../memory/event.ts';
import { definedBy } from '../../memory/lifetimes.ts';
import { type Plan, passesOfStep } from '../../memory/plan.ts';

/* Replays a memory plan's allocations on a model of XLA's allocator, to predict whether fragmentation causes an OOM. */

/** Allocates `bytes` under the given `id`. If `bytes` is omitted, frees the allocation with that `id`. */
export interface MemoryRequest {
  id: number | 'scratch' | 'resident';
  bytes?: number;
}

interface ReplayedJob {
  graph: Graph;
  plan: Plan;
  evaluation: { graph: Graph; schedule: Schedule } | undefined;
}

type BytesOf = (graph: Graph) => (node: Node) => number;

/** Lists a rank's allocations and releases during startup, its first step, a later step, and two validations. */
export function requestsOf({ graph, plan, evaluation }: ReplayedJob, bytesOf: BytesOf): MemoryRequest[] {
  // Permanent tensors, such as the weights, are allocated first and never freed, so one block stands for them all.
  const resident: MemoryRequest = { id: 'resident', bytes: plan.baseBytes };
  // Every pass frees all that it allocates, so one pass of each kind stands for any number of micro-batches.
  const step = (start: 'first' | 'steady') => passesOfStep(plan, 2, start).map(({ schedule }) => schedule);
  const schedules = [...step('first'), ...step('steady'), plan.drain];
  const prologue = plan.prologue ? stepRequests(graph, [plan.prologue], bytesOf) : [];
  const validation = evaluation ? stepRequests(evaluation.graph, [evaluation.schedule], bytesOf) : [];
  return [resident, ...prologue, ...validation, ...stepRequests(graph, schedules, bytesOf), ...validation];
}

/**
 * Lists the allocations and releases of `schedules` in XLA's order. An execution first allocates its results, largest
 * first. It then allocates its scratch memory as one block (xla/service/buffer_assignment.cc).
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

/** The fraction of the GPU memory pool that must stay unused, because the simulated allocator is not exact. */
const spareShare = 0.01;

/**
 * Whether `requests` fit in a memory pool of `poolBytes`, and also in a slightly smaller pool. Checking only the
 * smaller pool is not enough: with best-fit allocation, requests that fit there can still fail in a larger pool.
 */
export function fitsPoolSafely(requests: readonly MemoryRequest[], poolBytes: number): boolean {
  return fitsPool(requests, poolBytes) && fitsPool(requests, (1 - spareShare) * poolBytes);
}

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
