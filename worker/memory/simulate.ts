import type { Graph, Node, ValueId } from '../graph/graph.ts';
import type { Event } from './event.ts';
import { definedBy } from './lifetimes.ts';
import { RefCounts } from './ref-counts.ts';

/** The point of highest memory use. */
export interface Peak {
  bytes: number;
  /** Event index, or -1 if memory never rises above its initial level. */
  event: number;
  /** Live bytes before that event. */
  liveBytes: number;
}

export interface Simulation {
  /** Live bytes after each event. */
  liveBytes: number[];
  peak: Peak;
}

/** The previous step's gradients that are still being all-reduced on the GPU when a step begins. */
export interface Carried {
  /** Gradients that are reduced in place. */
  values: readonly ValueId[];
  /** Total size of the packed bucket buffers. */
  packedBytes: number;
}

/** The gradients that a step leaves on the GPU. The next step frees them before computing its own. */
export function carriedBy(graph: Graph, events: readonly Event[]): Carried {
  const defined = new Set<ValueId>();
  const values: ValueId[] = [];
  let packedBytes = 0;
  for (const event of events) {
    for (const value of definedBy(graph, event)) defined.add(value);
    if (event.kind === 'free' && !defined.has(event.value)) values.push(event.value);
    if (event.kind === 'pack') packedBytes += 4 * event.elements;
  }
  return { values, packedBytes };
}

const nothing: Carried = { values: [], packedBytes: 0 };

/**
 * Computes the engine's live bytes after each event.
 * @param baseBytes resident memory
 * @param carried live before the first event
 * @param constraintBytes temporary bytes of each weight constraint, by variable index
 */
export function simulate(
  graph: Graph,
  events: readonly Event[],
  baseBytes: number,
  nodeBytes: (node: Node) => number,
  carried: Carried = nothing,
  constraintBytes: ReadonlyMap<number, number> = new Map(),
): Simulation {
  const persistent = new Set([...graph.variables, ...graph.constants].map(({ value }) => value));
  const buffers = new RefCounts(graph);
  /** Size of a buffer that was just allocated or freed. */
  const bytesOf = (root: ValueId | undefined) =>
    root === undefined || persistent.has(root) ? 0 : (graph.values[root]?.bytes ?? 0);
  let live = baseBytes + carried.packedBytes;
  for (const value of carried.values) live += bytesOf(buffers.retain(value));
  const simulation: Simulation = { liveBytes: [], peak: { bytes: live, event: -1, liveBytes: live } };
  const apply = (event: Event): void => {
    if (event.kind === 'free') {
      live -= bytesOf(buffers.release(event.value));
    } else if (event.kind === 'pack') {
      live += 4 * event.elements;
    } else if (event.kind === 'release') {
      live -= 4 * event.elements;
    } else {
      for (const value of definedBy(graph, event)) live += bytesOf(buffers.retain(value));
    }
  };
  const bytesDuring = (event: Event): number => {
    if (event.kind === 'constrain') return constraintBytes.get(event.variable) ?? 0;
    return event.kind === 'run' ? nodeBytes(graph.nodes[event.node] as Node) : 0;
  };
  events.forEach((event, at) => {
    const before = live;
    apply(event);
    const bytes = Math.max(before + bytesDuring(event), live);
    simulation.liveBytes.push(live);
    if (bytes > simulation.peak.bytes) simulation.peak = { bytes, event: at, liveBytes: before };
  });
  return simulation;
}
