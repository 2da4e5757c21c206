import { segmentKernel } from '../engine/engine.ts';
import { EngineError } from '../errors/engine-error.ts';
import { formatBytes } from '../format.ts';
import { type Graph, type Node } from '../graph/graph.ts';
import type { Event, Schedule } from './event.ts';

export function describeEvent(graph: Graph, event: Event | undefined): string {
  if (event === undefined) return 'between steps';
  if (event.kind === 'run') {
    const { kernel, layer, role, outputs } = graph.nodes[event.node] as Node;
    if (kernel === segmentKernel) return `the ${roles[role]} segment that starts at layer ${layer}`;
    const shape = graph.values[outputs[0] ?? -1]?.shape ?? [];
    return `${kernel} → [${shape.join(', ')}] (layer ${layer}, ${roles[role]})`;
  }
  const { kind, ...about } = event;
  return `${kind} ${Object.entries(about)
    .map(([name, value]) => `${name} ${String(value)}`)
    .join(', ')}`;
}

const roles: Readonly<Record<Node['role'], string>> = {
  forward: 'forward',
  inputGradient: 'input gradient',
  weightGradient: 'weight gradient',
  backward: 'backward',
  update: 'update',
  copy: 'copy',
};

/**
 * If `error` is an EngineError, returns a copy whose message also names the scheduled event that failed. `at` is the
 * index of that event in `events`. Any other error is returned unchanged.
 */
export function withEvent(error: unknown, graph: Graph, { events, liveBytes }: Schedule, at: number): unknown {
  if (!(error instanceof EngineError)) return error;
  const { code, message, retryable, cause = error } = error;
  const live = at === 0 ? '' : `, with ${formatBytes(liveBytes[at - 1] ?? 0)} live according to the plan`;
  const where = `at ${describeEvent(graph, events[at])}, event ${at + 1} of ${events.length} of a step${live}`;
  return new EngineError(code, `${message} (${where})`, { retryable, cause });
}
