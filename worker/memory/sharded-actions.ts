import type { Sharding } from '../communication/schedule/sharding.ts';
import type { Bucket } from '../communication/types.ts';
import type { Graph } from '../graph/graph.ts';
import type { Action } from './event.ts';

/** Actions that must run once, before the first use of any of these variables. */
export interface PendingUpdate {
  variables: readonly number[];
  actions: readonly Action[];
}

/**
 * The sharded optimizer step of an eager engine (ADR 30). All shards are updated and all all-gathers submitted before
 * the forward pass, which then awaits each all-gather just before it uses those weights.
 */
export function shardedUpdates(graph: Graph, { reduceScatters, allGatherOf, norms }: Sharding): PendingUpdate[] {
  // A split variable never shares its buckets.
  const groups = [...Map.groupBy(reduceScatters, ({ parts }) => parts[0]?.variable).values()];
  const waits = (buckets: readonly Bucket[]) => buckets.map(({ id }): Action => ({ kind: 'await', bucket: id }));
  const updates = groups.flatMap((group): Action[] => [
    ...(norms === undefined ? waits(group) : []),
    ...variablesOf(group).map((variable): Action => ({ kind: 'updateShard', variable })),
    ...group.map(({ id }): Action => ({ kind: 'submit', bucket: allGatherOf(id), isDeferred: true })),
  ]);
  const gathers = groups.map((group): PendingUpdate => {
    const variables = variablesOf(group);
    const constrained = variables.filter((variable) => graph.variables[variable]?.constraint !== undefined);
    return {
      variables,
      actions: [
        ...group.map(({ id }): Action => ({ kind: 'await', bucket: allGatherOf(id) })),
        ...variables.map((variable): Action => ({ kind: 'applyGathered', variable })),
        ...constrained.map((variable): Action => ({ kind: 'constrain', variable })),
      ],
    };
  });
  const clipping: Action[] = norms === undefined ? [] : [...waits(reduceScatters), { kind: 'reduceNorms' }];
  return [{ variables: variablesOf(reduceScatters), actions: [...clipping, ...updates] }, ...gathers];
}

export function variablesOf(buckets: readonly Bucket[]): number[] {
  return [...new Set(buckets.flatMap(({ parts }) => parts.map(({ variable }) => variable)))];
}
