import { createHash } from 'node:crypto';
import type { Graph } from '../graph/graph.ts';
import type { Plan } from '../memory/plan.ts';
import type { OptimizerOptions } from '../program/define.ts';

/**
 * sha256 of all that must be equal on all ranks: the graph, its constants, the events of a step, the optimizer. The
 * algorithms of convolutions are left out, since they change no event.
 */
export function planHash(graph: Graph, plan: Plan, optimizer: OptimizerOptions): string {
  const hash = createHash('sha256');
  const { constants, nodes, ...structure } = graph;
  const alike = nodes.map((node) => ({
    ...node,
    attrs: { ...node.attrs, algorithm: undefined, workspaceBytes: undefined },
  }));
  hash.update(canonical({ structure: { ...structure, nodes: alike }, events: plan.steady.events, optimizer }));
  for (const { value, data, weight } of constants) {
    hash.update(`constant ${value} ${weight ?? ''} `);
    // All ranks take the numbers of weights from one state.
    if (weight === undefined) hash.update(new Uint8Array(data.buffer, data.byteOffset, data.byteLength));
  }
  return hash.digest('hex');
}

/** JSON with sorted keys, and functions by their source. */
function canonical(value: unknown): string {
  return JSON.stringify(value, (_, inner: unknown) => {
    if (typeof inner === 'function') return String(inner);
    return typeof inner === 'object' && inner !== null && !Array.isArray(inner)
      ? Object.fromEntries(Object.entries(inner).sort(([a], [b]) => (a < b ? -1 : 1)))
      : inner;
  });
}
