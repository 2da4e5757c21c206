import type { Bucket } from '../communication/types.ts';
import type { Graph, ValueId } from '../graph/graph.ts';
import { type ActionOptions, stepActions } from './actions.ts';
import type { Event } from './event.ts';
import { lifetimes } from './lifetimes.ts';

interface Options extends ActionOptions {
  /** False keeps everything until the end. */
  recycling: boolean;
}

/** All events of a step. Each value is freed right after the last event that reads it. */
export function stepEvents(graph: Graph, buckets: readonly Bucket[], options: Options): Event[] {
  const actions = stepActions(graph, buckets, options);
  const dying = new Map<number, ValueId[]>();
  for (const [value, { last }] of lifetimes(graph, actions, options.together)) {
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
