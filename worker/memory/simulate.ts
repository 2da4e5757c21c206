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

/**
 * Computes the engine's live bytes after each event.
 * @param baseBytes resident memory
 * @param constraintBytes temporary bytes of each weight constraint, by variable index
 */
export function simulate(
  graph: Graph,
  events: readonly Event[],
  baseBytes: number,
  nodeBytes: (node: Node) => number,
  constraintBytes: ReadonlyMap<number, number> = new Map(),
): Simulation {
  const persistent = new Set([...graph.variables, ...graph.constants].map(({ value }) => value));
  const buffers = new RefCounts(graph);
  /** Size of a buffer that was just allocated or freed. */
  const bytesOf = (root: ValueId | undefined) =>
    root === undefined || persistent.has(root) ? 0 : (graph.values[root]?.bytes ?? 0);
  let live = baseBytes;
  const simulation: Simulation = { liveBytes: [], peak: { bytes: live, event: -1, liveBytes: live } };
  const apply = (event: Event): void => {
    if (event.kind === 'free') {
      live -= bytesOf(buffers.release(event.value));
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
