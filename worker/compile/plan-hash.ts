import { createHash } from 'node:crypto';
import type { Graph } from '../graph/graph.ts';
import type { Plan } from '../memory/plan.ts';
import type { OptimizerOptions } from '../program/define.ts';

/** SHA-256 of everything that must match across ranks: the graph, its constants, the events and the optimizer. */
export function planHash(graph: Graph, plan: Plan, optimizer: OptimizerOptions): string {
  const hash = createHash('sha256');
  const { constants, ...structure } = graph;
  hash.update(canonical({ structure, events: plan.steady.events, optimizer }));
  for (const { value, data, weight } of constants) {
    hash.update(`constant ${value} ${weight ?? ''} `);
    // Weight values are skipped: all ranks load them from the same state.
    if (weight === undefined) hash.update(new Uint8Array(data.buffer, data.byteOffset, data.byteLength));
  }
  return hash.digest('hex');
}

/** JSON with sorted keys. Functions are serialized as source text. */
function canonical(value: unknown): string {
  return JSON.stringify(value, (_, inner: unknown) => {
    if (typeof inner === 'function') return String(inner);
    return typeof inner === 'object' && inner !== null && !Array.isArray(inner)
      ? Object.fromEntries(Object.entries(inner).sort(([a], [b]) => (a < b ? -1 : 1)))
      : inner;
  });
}
