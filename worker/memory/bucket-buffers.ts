import type { Bucket } from '../communication/types.ts';
import { type Graph, rootOf, type ValueId } from '../graph/graph.ts';
import { consumesReducedGradient, type Event } from './event.ts';
import { makesOf, readsOf } from './lifetimes.ts';

/**
 * Says where on a GPU each bucket is summed. A gradient that fills its buckets alone is summed in place, and freed
 * once the next step has updated its variable. The gradients of any other bucket are packed into a buffer, which the
 * next step releases.
 * @param kept from {@link keptGradients}
 */
export function withBucketBuffers(
  events: readonly Event[],
  buckets: readonly Bucket[],
  kept: ReadonlyMap<number, ValueId>,
): Event[] {
  const values = new Set(events.flatMap((event) => (event.kind === 'markReady' ? (kept.get(event.bucket) ?? []) : [])));
  const elementsOf = new Map(buckets.map(({ id, elements }) => [id, elements]));
  const placeOf = (bucket: number) => kept.get(bucket) ?? `the buffer of bucket ${bucket}`;
  const lastUses = new Map(
    events.flatMap((event) => (consumesReducedGradient(event) ? [[placeOf(event.bucket), event]] : [])),
  );
  return events.flatMap((event): Event[] => {
    if (event.kind === 'free' && values.has(event.value)) return [];
    if (event.kind !== 'submit' && !consumesReducedGradient(event)) return [event];
    const { bucket } = event;
    const [value, elements = 0] = [kept.get(bucket), elementsOf.get(bucket)];
    if (event.kind === 'submit') return value === undefined ? [{ kind: 'pack', bucket, elements }, event] : [event];
    if (lastUses.get(placeOf(bucket)) !== event) return [event];
    return [event, value === undefined ? { kind: 'release', bucket, elements } : { kind: 'free', value }];
  });
}

/**
 * Gradients that can be summed in place, by bucket. Nothing may read them after they were handed over, and the next
 * step must have updated their variable before it computes them again.
 */
export function keptGradients(
  graph: Graph,
  events: readonly Event[],
  buckets: readonly Bucket[],
): Map<number, ValueId> {
  /** Where each value is made; variables and constants are not. */
  const made = new Map<ValueId, number>();
  /** By root: where it is used last but for handing it over, and where it is handed over first. */
  const used = new Map<ValueId, number>();
  const markedReady = new Map<ValueId, number>();
  /** By variable: where it is updated last. */
  const updated = new Map<number, number>();
  events.forEach((event, at) => {
    for (const value of makesOf(graph, event)) {
      made.set(value, at);
      used.set(rootOf(graph, value), at);
    }
    for (const root of readsOf(graph, event).map((value) => rootOf(graph, value))) {
      if (event.kind !== 'markReady') used.set(root, at);
      else if (!markedReady.has(root)) markedReady.set(root, at);
    }
    if (consumesReducedGradient(event)) updated.set(event.variable, at);
  });
  const sharing = Map.groupBy(
    graph.variables.filter(({ kind }) => kind !== 'accumulated'),
    ({ localGradient }) => rootOf(graph, localGradient),
  );
  const isKept = (variable: number, value: ValueId): boolean => {
    const root = rootOf(graph, value);
    const isLastUse = (used.get(root) ?? 0) < (markedReady.get(root) ?? 0);
    const isUpdatedBefore = (updated.get(variable) ?? 0) < (made.get(root) ?? 0);
    return isLastUse && isUpdatedBefore && sharing.get(root)?.length === 1;
  };
  return new Map(
    buckets.flatMap(({ id, parts: [part, ...more] }) => {
      const value = graph.variables[part?.variable ?? -1]?.localGradient;
      const isAlone = part !== undefined && value !== undefined && more.length === 0;
      return isAlone && isKept(part.variable, value) ? [[id, value]] : [];
    }),
  );
}
