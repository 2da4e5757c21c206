import type { Bucket } from '../communication/types.ts';
import type { Graph, Node, ValueId } from '../graph/graph.ts';
import { stepActions } from './actions.ts';
import type { Action, Event, Passes, Schedule } from './event.ts';
import { definedBy, lifetimes } from './lifetimes.ts';
import { type Peak, simulate } from './simulate.ts';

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
 * 3. withFrees inserts a `free` after the last use of each value (liveness analysis).
 * 4. simulate.ts computes the live bytes after each event. Their maximum is the peak.
 *
 * For the XLA engine, compile/segments replaces the first two steps, and each node is a whole segment.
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
  /** False keeps every value until the end of the step, for comparison. */
  recycling: boolean;
  /** If above 1, `graph` accumulates the gradients of one micro-batch, and a step runs it this many times. */
  microBatches?: number | undefined;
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
  /** If the XLA engine skips non-finite steps: reads whether all reduced gradients are finite. */
  finiteCheck?: Schedule;
  /** Resident memory: variables, optimizer slots, constants and gradient buffers. */
  baseBytes: number;
  /** Peak memory over all step variants. `event` indexes `steady.events`. */
  peak: Peak;
}

/** The actions of a step and, with gradient accumulation, of a step that only accumulates. */
export interface StepVariants {
  actions: readonly Action[];
  accumulating?: readonly Action[] | undefined;
  finiteCheck?: readonly Action[] | undefined;
}

/** Plans a step. Without buckets or `singleRank` it plans no updates. Deterministic, so all ranks get the same plan. */
export function planStep(request: PlanRequest): Plan {
  const { graph, buckets, passes, singleRank = false } = request;
  const actionsOf = (accumulates: boolean) => stepActions(graph, buckets, { singleRank, passes, accumulates });
  const hasAccumulators = graph.variables.some(({ kind }) => kind === 'accumulated');
  return planMemory(
    { actions: actionsOf(false), accumulating: hasAccumulators ? actionsOf(true) : undefined },
    request,
  );
}

/** Plans the lifetimes and the memory of a step whose order is given. */
export function planMemory(variants: StepVariants, request: Omit<PlanRequest, 'buckets' | 'passes'>): Plan {
  const { graph, nodeBytes, optimizerSlots, constraintBytes, singleRank = false, recycling } = request;
  const { microBatches = 1 } = request;
  const baseBytes = persistentBytes(graph, optimizerSlots);
  const last = withFrees(graph, variants.actions, recycling);
  const accumulating = withFrees(graph, variants.accumulating ?? [], recycling);
  const events = microBatches === 1 ? last : repeatForMicroBatches(accumulating, last, request);
  const finiteCheck = withFrees(graph, variants.finiteCheck ?? [], recycling);
  const simulated = (part: readonly Event[]) => simulate(graph, part, baseBytes, nodeBytes, constraintBytes);
  const scheduleOf = (part: readonly Event[]): Schedule => ({ events: part, liveBytes: simulated(part).liveBytes });
  const schedulesOf = (all: readonly Event[]): Schedules => {
    return { steady: scheduleOf(all), first: scheduleOf(splitDeferred(graph, all, singleRank).current) };
  };
  const { peak } = simulated(events);
  return {
    ...schedulesOf(events),
    ...(variants.accumulating && microBatches === 1 && { accumulating: schedulesOf(accumulating) }),
    drain: scheduleOf(splitDeferred(graph, events, singleRank).deferred),
    ...(variants.finiteCheck && { finiteCheck: scheduleOf(finiteCheck) }),
    baseBytes,
    peak: {
      ...peak,
      bytes: Math.max(peak.bytes, ...[accumulating, finiteCheck].map((part) => simulated(part).peak.bytes)),
    },
  };
}

/** Only the first micro-batch applies the previous step's gradients, and only the last reads the loss. */
function repeatForMicroBatches(
  accumulating: readonly Event[],
  last: readonly Event[],
  { graph, singleRank = false, microBatches = 1 }: Pick<PlanRequest, 'graph' | 'singleRank' | 'microBatches'>,
): Event[] {
  const earlier = accumulating.filter(({ kind }) => kind !== 'read');
  return Array.from({ length: microBatches }, (_, microBatch) => {
    const all = microBatch === microBatches - 1 ? last : earlier;
    return (microBatch === 0 ? all : splitDeferred(graph, all, singleRank).current).map((event) =>
      event.kind === 'feed' && graph.feeds[event.feed]?.part !== 'lossScale' ? { ...event, microBatch } : event,
    );
  }).flat();
}

/** Separates the previous step's deferred updates from this step's events. */
function splitDeferred(
  graph: Graph,
  events: readonly Event[],
  singleRank: boolean,
): { deferred: Event[]; current: Event[] } {
  const deferredValues = new Set<ValueId>();
  const [deferred, current]: [Event[], Event[]] = [[], []];
  for (const event of events) {
    const isDeferred =
      (['await', 'copyBack', 'update', 'average'].includes(event.kind) && !('isCurrent' in event)) ||
      ('isDeferred' in event && event.isDeferred) ||
      (event.kind === 'run' && graph.nodes[event.node]?.role === 'update') ||
      (event.kind === 'constrain' && !singleRank) ||
      (event.kind === 'free' && deferredValues.has(event.value));
    if (isDeferred) for (const value of definedBy(graph, event)) deferredValues.add(value);
    (isDeferred ? deferred : current).push(event);
  }
  return { deferred, current };
}

function persistentBytes(graph: Graph, optimizerSlots: number): number {
  const bytesOf = (id: ValueId) => graph.values[id]?.bytes ?? 0;
  const regions = Map.groupBy([...graph.constants, ...(graph.residents ?? [])], (each) =>
    'region' in each ? each.region : each,
  );
  const constants = regions
    .values()
    .reduce((sum, region) => sum + Math.max(...region.map(({ value }) => bytesOf(value))), 0);
  return graph.variables.reduce((sum, { value, kind, constraint }) => {
    const constants = constraint?.constants.reduce((more, { data }) => more + data.byteLength, 0) ?? 0;
    const slots = kind === 'trained' ? optimizerSlots * bytesOf(value) : 0;
    return sum + bytesOf(value) + slots + constants;
  }, constants);
}

/** Frees each value right after the last action that reads it or, without `recycling`, at the end of the step. */
function withFrees(graph: Graph, actions: readonly Action[], recycling: boolean): Event[] {
  const dying = new Map<number, ValueId[]>();
  for (const { value, last } of lifetimes(graph, actions)) {
    const at = recycling ? last : actions.length - 1;
    const others = dying.get(at);
    if (others === undefined) dying.set(at, [value]);
    else others.push(value);
  }
  return actions.flatMap((action, at): Event[] => [
    action,
    ...(dying.get(at) ?? []).map((value): Event => ({ kind: 'free', value })),
  ]);
}
