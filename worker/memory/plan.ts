import type { Bucket } from '../communication/types.ts';
import type { Graph, Node, ValueId } from '../graph/graph.ts';
import { keptGradients, withBucketBuffers } from './bucket-buffers.ts';
import { consumesReducedGradient, type Event, type Passes, type Schedule } from './event.ts';
import { makesOf } from './lifetimes.ts';
import { type Carried, carriedBy, type Peak, simulate } from './simulate.ts';
import { stepEvents } from './step-events.ts';

/*
 * How the memory of a training step is planned, before the first step.
 *
 * The graph of a step is known, so the moment from which each value is needed no more is known too. An engine that frees it right then needs
 * less memory than one that keeps all activations for a garbage collector or a tape. Terms:
 *
 *   value    a tensor of the graph; some are aliases, such as the result of a reshape
 *   buffer   the memory of a value and of all its aliases; it lives as long as any of them
 *   event    one thing that the compute thread does: run a node, hand a gradient over, update a variable, free a value
 *
 * Steps:
 *   1. order.ts puts each weight gradient right after the last node that it needs. It leaves early, and frees the activation that it read.
 *   2. actions.ts lists everything that happens in a step: nodes in that order, and uploads, exchange and updates between them.
 *   3. step-events.ts adds a `free` after the last use of each value (liveness analysis, as compilers do it for registers).
 *   4. On a GPU, bucket-buffers.ts decides which gradients are summed in place, and which are packed into one buffer for each bucket.
 *   5. simulate.ts adds up the bytes alive after each event. The largest sum is the peak.
 *
 * The cost is linear in the nodes and their inputs. The plan assigns no addresses: the engine's allocator finds the memory that was freed,
 * and measured-reuse.ts checks on one step of a run how well it does. While a plan runs, ledger.ts compares every sum with the engine.
 */

export interface PlanRequest {
  graph: Graph;
  /** Most bytes that an engine takes while it runs a node: outputs and temporaries. */
  nodeBytes: (node: Node) => number;
  buckets: readonly Bucket[];
  /** Tensors of a variable's size that the optimizer keeps per trained variable. */
  optimizerSlots: number;
  /** Passes of an update over a gradient; absent: one. */
  passes?: Passes;
  /** Bytes that a constraint takes while it runs, by variable. */
  constraintBytes?: ReadonlyMap<number, number>;
  /** This rank is the only one: its local gradients go into the variables directly, and there are no buckets. */
  alone?: boolean;
  /** Set for a GPU. GPUs exchange gradients among themselves, with receive buffers of `receiveBytes`. Small updates run together. */
  gpu?: { receiveBytes: number } | undefined;
  /** False keeps every value until the end of the step, for comparison. */
  recycling: boolean;
}

interface Streams {
  /** A step whose predecessor's sums are still on their way. */
  steady: Schedule;
  /** A step with nothing on its way: the first, and the one after a drain. */
  first: Schedule;
}

/** What every step does, when, and how many bytes are alive on the engine after each event. Plain data. */
export interface Plan extends Streams {
  /** A step that keeps its gradients for a later one, where gradients of several steps are added up. */
  accumulating?: Streams;
  /** Takes in all sums; afterwards the variables are those that a checkpoint holds. */
  drain: Schedule;
  /** Variables, optimizer slots, constants and receive buffers: alive all the time. */
  baseBytes: number;
  /** Its `event` is one of `steady`; `bytes` are the most of all steps. */
  peak: Peak;
}

/** Plans a step; with no buckets, a forward pass alone. The same arguments give the same plan on every rank. */
export function planStep(request: PlanRequest): Plan {
  const { graph, nodeBytes, buckets, optimizerSlots, passes, constraintBytes, alone = false, gpu, recycling } = request;
  const baseBytes = persistentBytes(graph, optimizerSlots) + (gpu?.receiveBytes ?? 0);
  const options = { alone, together: gpu !== undefined, recycling, passes };
  const done = stepEvents(graph, buckets, options);
  const kept = gpu === undefined ? undefined : keptGradients(graph, done, buckets);
  const placed = (events: Event[]) => (kept === undefined ? events : withBucketBuffers(events, buckets, kept));
  const events = placed(done);
  const carried = carriedBy(graph, events);
  const simulated = (part: readonly Event[], found?: Carried) =>
    simulate(graph, part, baseBytes, nodeBytes, found, constraintBytes);
  const streamOf = (part: readonly Event[], found?: Carried): Schedule => {
    return { events: part, liveBytes: simulated(part, found).liveBytes };
  };
  const streamsOf = (all: readonly Event[]): Streams => {
    return { steady: streamOf(all, carried), first: streamOf(divided(graph, all, alone).own) };
  };
  const accumulates = graph.variables.some(({ kind }) => kind === 'accumulated');
  const accumulating = accumulates ? placed(stepEvents(graph, buckets, { ...options, accumulates })) : [];
  const { peak } = simulated(events, carried);
  return {
    ...streamsOf(events),
    ...(accumulates && { accumulating: streamsOf(accumulating) }),
    drain: streamOf(divided(graph, events, alone).ofSums, carried),
    baseBytes,
    peak: { ...peak, bytes: Math.max(peak.bytes, simulated(accumulating, carried).peak.bytes) },
  };
}

/** Divides events into those that take in the sums of the step before, with the freeing of these sums, and this step's own. */
function divided(graph: Graph, events: readonly Event[], alone: boolean): { ofSums: Event[]; own: Event[] } {
  const made = new Set<ValueId>();
  const [ofSums, own]: [Event[], Event[]] = [[], []];
  for (const event of events) {
    for (const value of makesOf(graph, event)) made.add(value);
    const belongsToSums =
      event.kind === 'await' ||
      consumesReducedGradient(event) ||
      event.kind === 'release' ||
      (event.kind === 'constrain' && !alone) ||
      (event.kind === 'free' && !made.has(event.value));
    (belongsToSums ? ofSums : own).push(event);
  }
  return { ofSums, own };
}

function persistentBytes(graph: Graph, optimizerSlots: number): number {
  const bytesOf = (id: ValueId) => graph.values[id]?.bytes ?? 0;
  const constants = graph.constants.reduce((sum, { value }) => sum + bytesOf(value), 0);
  return graph.variables.reduce((sum, { value, kind, constraint }) => {
    const constants = constraint?.constants.reduce((more, { data }) => more + data.byteLength, 0) ?? 0;
    return sum + bytesOf(value) * (kind === 'trained' ? 1 + optimizerSlots : 1) + constants;
  }, constants);
}
