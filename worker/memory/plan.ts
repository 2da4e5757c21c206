import type { Bucket } from '../communication/types.ts';
import type { Graph, Node, ValueId } from '../graph/graph.ts';
import { type ActionOptions, stepActions } from './actions.ts';
import { inPlaceGradients, withBucketBuffers } from './bucket-buffers.ts';
import { consumesReducedGradient, type Event, type Passes, type Schedule } from './event.ts';
import { definedBy, lifetimes } from './lifetimes.ts';
import { type Carried, carriedBy, type Peak, simulate } from './simulate.ts';

/*
 * Static memory planning for a training step.
 *
 * The graph is known ahead of time, so the last use of every value is known too. Freeing values at that point needs
 * less memory than keeping all activations for a garbage collector or a tape.
 *
 * - value: a tensor of the graph, possibly an alias such as the result of a reshape
 * - buffer: the memory of a value and its aliases, live as long as any of them
 * - event: one operation of the compute thread, such as running a node, updating a variable or freeing a value
 *
 * 1. order.ts schedules each weight gradient right after its last dependency.
 * 2. actions.ts interleaves the nodes with uploads, all-reduces and updates.
 * 3. stepEvents inserts a `free` after the last use of each value (liveness analysis).
 * 4. On a GPU, bucket-buffers.ts decides which gradients are reduced in place and which are packed.
 * 5. simulate.ts computes the live bytes after each event. Their maximum is the peak.
 *
 * The cost is linear in the number of nodes and inputs. The plan assigns no addresses: the engine's allocator reuses
 * freed memory, and measured-reuse.ts checks how well it does on one step of each run. At run time, ledger.ts compares
 * every prediction with the engine.
 */

export interface PlanRequest {
  graph: Graph;
  /** Peak bytes that the engine allocates to run a node: outputs and temporaries. */
  nodeBytes: (node: Node) => number;
  buckets: readonly Bucket[];
  /** Number of variable-sized state tensors that the optimizer keeps per trainable variable. */
  optimizerSlots: number;
  /** Defaults to a single update pass. */
  passes?: Passes;
  /** Temporary bytes of each weight constraint, by variable index. */
  constraintBytes?: ReadonlyMap<number, number>;
  /** The world size is 1: gradients are applied directly and there are no buckets. */
  singleRank?: boolean;
  /** Set on a GPU, which all-reduces in device memory with `receiveBytes` of buffers and batches small updates. */
  gpu?: { receiveBytes: number } | undefined;
  /** False keeps every value until the end of the step, for comparison. */
  recycling: boolean;
}

interface Schedules {
  /** A step that starts with the previous step's all-reduces still in flight. */
  steady: Schedule;
  /** A step with no all-reduce in flight: the first step, or the one after a drain. */
  first: Schedule;
}

/** The serializable schedules of all step variants, with the live bytes after each event. */
export interface Plan extends Schedules {
  /** With gradient accumulation, the schedules of the steps that only accumulate. */
  accumulating?: Schedules;
  /** Applies all pending reduced gradients, after which the variables can be checkpointed. */
  drain: Schedule;
  /** Resident memory: variables, optimizer slots, constants and receive buffers. */
  baseBytes: number;
  /** Peak memory over all step variants. `event` indexes `steady.events`. */
  peak: Peak;
}

/** Plans a step. Without buckets or `singleRank` it plans no updates. Deterministic, so all ranks get the same plan. */
export function planStep(request: PlanRequest): Plan {
  const {
    graph,
    nodeBytes,
    buckets,
    optimizerSlots,
    passes,
    constraintBytes,
    singleRank = false,
    gpu,
    recycling,
  } = request;
  const baseBytes = persistentBytes(graph, optimizerSlots) + (gpu?.receiveBytes ?? 0);
  const options = { singleRank, coalesce: gpu !== undefined, recycling, passes };
  const done = stepEvents(graph, buckets, options);
  const inPlace = gpu === undefined ? undefined : inPlaceGradients(graph, done, buckets);
  const placed = (events: Event[]) => (inPlace === undefined ? events : withBucketBuffers(events, buckets, inPlace));
  const events = placed(done);
  const carried = carriedBy(graph, events);
  const simulated = (part: readonly Event[], found?: Carried) =>
    simulate(graph, part, baseBytes, nodeBytes, found, constraintBytes);
  const scheduleOf = (part: readonly Event[], found?: Carried): Schedule => {
    return { events: part, liveBytes: simulated(part, found).liveBytes };
  };
  const schedulesOf = (all: readonly Event[]): Schedules => {
    return { steady: scheduleOf(all, carried), first: scheduleOf(splitDeferred(graph, all, singleRank).current) };
  };
  const accumulates = graph.variables.some(({ kind }) => kind === 'accumulated');
  const accumulating = accumulates ? placed(stepEvents(graph, buckets, { ...options, accumulates })) : [];
  const { peak } = simulated(events, carried);
  return {
    ...schedulesOf(events),
    ...(accumulates && { accumulating: schedulesOf(accumulating) }),
    drain: scheduleOf(splitDeferred(graph, events, singleRank).deferred, carried),
    baseBytes,
    peak: { ...peak, bytes: Math.max(peak.bytes, simulated(accumulating, carried).peak.bytes) },
  };
}

/** Separates the previous step's deferred updates, and the frees that follow them, from this step's events. */
function splitDeferred(
  graph: Graph,
  events: readonly Event[],
  singleRank: boolean,
): { deferred: Event[]; current: Event[] } {
  const defined = new Set<ValueId>();
  const [deferred, current]: [Event[], Event[]] = [[], []];
  for (const event of events) {
    for (const value of definedBy(graph, event)) defined.add(value);
    const isDeferred =
      event.kind === 'await' ||
      consumesReducedGradient(event) ||
      event.kind === 'release' ||
      (event.kind === 'constrain' && !singleRank) ||
      (event.kind === 'free' && !defined.has(event.value));
    (isDeferred ? deferred : current).push(event);
  }
  return { deferred, current };
}

function persistentBytes(graph: Graph, optimizerSlots: number): number {
  const bytesOf = (id: ValueId) => graph.values[id]?.bytes ?? 0;
  const constants = graph.constants.reduce((sum, { value }) => sum + bytesOf(value), 0);
  return graph.variables.reduce((sum, { value, kind, constraint }) => {
    const constants = constraint?.constants.reduce((more, { data }) => more + data.byteLength, 0) ?? 0;
    return sum + bytesOf(value) * (kind === 'trained' ? 1 + optimizerSlots : 1) + constants;
  }, constants);
}

interface EventOptions extends ActionOptions {
  /** If false, all values are freed at the end of the step. */
  recycling: boolean;
}

/** All events of a step. Each value is freed right after the last event that reads it. */
export function stepEvents(graph: Graph, buckets: readonly Bucket[], options: EventOptions): Event[] {
  const actions = stepActions(graph, buckets, options);
  const dying = new Map<number, ValueId[]>();
  for (const [value, { last }] of lifetimes(graph, actions, options.coalesce)) {
    const at = options.recycling ? last : actions.length - 1;
    const others = dying.get(at);
    if (others === undefined) dying.set(at, [value]);
    else others.push(value);
  }
  return actions.flatMap((action, at): Event[] => [
    action,
    ...(dying.get(at) ?? []).map((value): Event => ({ kind: 'free', value })),
  ]);
}
