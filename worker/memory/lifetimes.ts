import { type Graph, inputsOf, type Node, type ValueId } from '../graph/graph.ts';
import type { Action, Event } from './event.ts';

/** The action at index `last` is the last action that needs `value`. */
export interface Lifetime {
  value: ValueId;
  last: number;
}

/**
 * The lifetimes of the values that a step defines, including aliases. Variables and constants outlive the step, and so
 * have no lifetime. A sharded weight that is gathered twice has two lifetimes.
 */
export function lifetimes(graph: Graph, actions: readonly Action[]): Lifetime[] {
  const all: Lifetime[] = [];
  const found = new Map<ValueId, Lifetime>();
  actions.forEach((action, at) => {
    for (const value of readsOf(graph, action)) {
      const lifetime = found.get(value);
      if (lifetime !== undefined) lifetime.last = at;
    }
    for (const value of definedBy(graph, action)) {
      const lifetime = { value, last: at };
      found.set(value, lifetime);
      all.push(lifetime);
    }
  });
  return all;
}

export function definedBy(graph: Graph, event: Event): readonly ValueId[] {
  if (event.kind === 'run') return (graph.nodes[event.node] as Node).outputs;
  const { kind } = event;
  return kind === 'feed' || kind === 'sampleRandom' || kind === 'randomKeys' || kind === 'optimizerScalars'
    ? [event.value]
    : [];
}

export function readsOf(graph: Graph, event: Event): readonly ValueId[] {
  if (event.kind === 'run') return inputsOf(graph.nodes[event.node] as Node);
  const reads =
    event.kind === 'markReady' || event.kind === 'apply' || event.kind === 'accumulate' || event.kind === 'read';
  return reads ? [event.value] : [];
}
