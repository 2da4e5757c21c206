/** Replays the allocations of a planned job through a model of XLA's allocator. */
import assert from 'node:assert/strict';
import { communicationBytes, plannedPeakBytes } from '../../worker/compile/budget/peak.ts';
import type { PlannedTraining } from '../../worker/compile/build.ts';
import type { PlanTarget } from '../../worker/compile/plan-target.ts';
import { describeAccount, partsOf } from '../../worker/engine/device-memory.ts';
import { formatBytes } from '../../worker/format.ts';
import type { Graph } from '../../worker/graph/graph.ts';
import type { Schedule } from '../../worker/memory/event.ts';
import { definedBy } from '../../worker/memory/lifetimes.ts';
import { BestFitAllocator } from '../../worker/memory/testing/best-fit.ts';

/** An allocation, or with no `bytes` the release of the one with this `id`. */
type Request = { id: string; bytes?: number };

/** What a rank requests from its start through two periods of training, each with a validation after it. */
function requestsOf(planned: PlannedTraining, { bytesOf }: PlanTarget): Request[] {
  const { graph, plan, validation, optimizer } = planned;
  const resident = [
    ...graph.variables.flatMap(({ value, index }) => [
      value,
      ...(graph.residents ?? []).flatMap((each) => (each.kind === 'slot' && each.variable === index ? each.value : [])),
    ]),
    ...graph.constants.map(({ value }) => value),
    ...(graph.residents ?? []).flatMap(({ kind, value }) => (kind === 'slot' || kind === 'gradients' ? [] : value)),
  ].map((value) => ({ id: `resident ${value}`, bytes: graph.values[value]!.bytes }));
  const start = [...resident, { id: 'collectives', bytes: communicationBytes(graph) }];
  assert.equal(
    start.reduce((sum, { bytes }) => sum + bytes, 0),
    plan.baseBytes,
  );

  const replay = (of: Graph, schedule: Schedule | undefined) => (schedule ? stepRequests(of, schedule, bytesOf) : []);
  const validate = validation ? replay(validation.evaluation.graph, validation.evaluation.schedule) : [];
  const isAccumulating = (optimizer.gradientAccumulationSteps ?? 1) > 1;
  const update = (start: 'first' | 'steady') =>
    isAccumulating ? [plan.accumulating![start], plan.accumulating!.first, plan.first] : [plan[start]];
  const steps = [...update('first'), ...update('steady'), ...update('steady'), plan.drain];
  const period = [...steps.flatMap((schedule) => replay(graph, schedule)), ...validate];
  return [...start, ...replay(graph, plan.prologue), ...validate, ...period, ...period];
}

/**
 * XLA allocates an execution's results from the largest to the smallest, and then its scratch memory in one piece
 * (xla/service/buffer_assignment.cc).
 */
function stepRequests(graph: Graph, { events }: Schedule, bytesOf: PlanTarget['bytesOf']): Request[] {
  const nodeBytes = bytesOf(graph);
  return events.flatMap((event): Request[] => {
    if (event.kind === 'free') return [{ id: `value ${event.value}` }];
    const results = definedBy(graph, event).map((value) => ({
      id: `value ${value}`,
      bytes: graph.values[value]!.bytes,
    }));
    if (event.kind !== 'run') return results;
    const resultBytes = results.reduce((sum, { bytes }) => sum + bytes, 0);
    const scratch = { id: 'scratch', bytes: nodeBytes(graph.nodes[event.node]!) - resultBytes };
    return [...results.toSorted((a, b) => b.bytes - a.bytes), scratch, { id: 'scratch' }];
  });
}

function fits(requests: readonly Request[], poolBytes: number): boolean {
  const allocator = new BestFitAllocator(poolBytes);
  const addresses = new Map<string, number>();
  for (const { id, bytes } of requests) {
    if (bytes === undefined) {
      if (addresses.has(id)) allocator.free(addresses.get(id)!);
      addresses.delete(id);
    } else if (bytes > 0) {
      assert.ok(!addresses.has(id), `${id} is allocated twice`);
      const address = allocator.allocate(bytes);
      if (address === undefined) return false;
      addresses.set(id, address);
    }
  }
  return true;
}

/** The sizes of the pools that {@link assertFitsItsPool} tries differ by this factor. */
const resolution = 0.995;

/**
 * Asserts that a job's allocations succeed in its pool, and in every smaller one down to its predicted peak, whose
 * margin must cover fragmentation. Best fit is not monotonic in the size of the pool.
 * @returns the sizes, for the test's output
 */
export function assertFitsItsPool(planned: PlannedTraining, target: PlanTarget): string {
  const account = planned.memoryAccount!;
  const requests = requestsOf(planned, target);
  let smallestBytes = Infinity;
  for (let bytes = account.poolBytes; fits(requests, bytes); bytes *= resolution) smallestBytes = bytes;
  const live = formatBytes(plannedPeakBytes(planned));
  const sizes = `${describeAccount(account)}; ${live} are live, and the replay needs ${formatBytes(smallestBytes)}`;
  assert.ok(partsOf(account).unused >= 0, sizes);
  assert.ok(resolution * smallestBytes <= account.peakBytes && fits(requests, account.peakBytes), sizes);
  return sizes;
}
