import type { Bucket } from '../communication/types.ts';
import { type Graph, rootOf, type ValueId } from '../graph/graph.ts';
import { consumesReducedGradient, type Event } from './event.ts';
import { definedBy, readsOf } from './lifetimes.ts';

/**
 * Adds the events that manage bucket storage on a GPU. A gradient that has its buckets to itself is reduced in place
 * and freed after the next step has updated its variable. Other gradients are packed into a per-bucket buffer, which
 * the next step releases.
 * @param inPlace the result of {@link inPlaceGradients}
 */
export function withBucketBuffers(
  events: readonly Event[],
  buckets: readonly Bucket[],
  inPlace: ReadonlyMap<number, ValueId>,
): Event[] {
  const values = new Set(
    events.flatMap((event) => (event.kind === 'markReady' ? (inPlace.get(event.bucket) ?? []) : [])),
  );
  const elementsOf = new Map(buckets.map(({ id, elements }) => [id, elements]));
  const storageOf = (bucket: number) => inPlace.get(bucket) ?? `the buffer of bucket ${bucket}`;
  const lastUses = new Map(
    events.flatMap((event) => (consumesReducedGradient(event) ? [[storageOf(event.bucket), event]] : [])),
  );
  return events.flatMap((event): Event[] => {
    if (event.kind === 'free' && values.has(event.value)) return [];
    if (event.kind !== 'submit' && !consumesReducedGradient(event)) return [event];
    const { bucket } = event;
    const [value, elements = 0] = [inPlace.get(bucket), elementsOf.get(bucket)];
    if (event.kind === 'submit') return value === undefined ? [{ kind: 'pack', bucket, elements }, event] : [event];
    if (lastUses.get(storageOf(bucket)) !== event) return [event];
    return [event, value === undefined ? { kind: 'release', bucket, elements } : { kind: 'free', value }];
  });
}

/**
 * Gradients that can be all-reduced in place, by bucket. Nothing may read them after they are marked ready, and the
 * next step must update their variable before recomputing them.
 */
export function inPlaceGradients(
  graph: Graph,
  events: readonly Event[],
  buckets: readonly Bucket[],
): Map<number, ValueId> {
  /** Index of the event that defines each value. Variables and constants have none. */
  const definedAt = new Map<ValueId, number>();
  /** Per root value: the index of its last use other than `markReady`, and of its first `markReady`. */
  const used = new Map<ValueId, number>();
  const markedReady = new Map<ValueId, number>();
  /** Index of each variable's last update. */
  const updated = new Map<number, number>();
  events.forEach((event, at) => {
    for (const value of definedBy(graph, event)) {
      definedAt.set(value, at);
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
  const isInPlace = (variable: number, value: ValueId): boolean => {
    const root = rootOf(graph, value);
    const isLastUse = (used.get(root) ?? 0) < (markedReady.get(root) ?? 0);
    const isUpdatedBefore = (updated.get(variable) ?? 0) < (definedAt.get(root) ?? 0);
    return isLastUse && isUpdatedBefore && sharing.get(root)?.length === 1;
  };
  return new Map(
    buckets.flatMap(({ id, parts: [part, ...more] }) => {
      const value = graph.variables[part?.variable ?? -1]?.localGradient;
      const isOnlyPart = part !== undefined && value !== undefined && more.length === 0;
      return isOnlyPart && isInPlace(part.variable, value) ? [[id, value]] : [];
    }),
  );
}
