import { formatBytes, formatPercent } from '../format.ts';
import type { Graph, ValueId } from '../graph/graph.ts';
import { Buffers } from './buffers.ts';
import { describeValue } from './explain.ts';
import { type Interval, Intervals, overlapOf } from './intervals.ts';
import type { PlannedReuse } from './planned-reuse.ts';

/** What happened to the handles of one step, in order. First come those that were `there` before it. */
export type Observation =
  | { kind: 'there' | 'made'; value: ValueId; address: number; bytes: number }
  | { kind: 'freed'; value: ValueId };

/** Two buffers alive at the same time in the same memory: the engine is broken. */
export interface Overlap {
  value: ValueId;
  other: ValueId;
  bytes: number;
}

/** Planned reuse against what the engine's allocator did. */
export interface Reuse {
  plannedBytes: number;
  /** How many of the planned bytes really lay on memory that the same step had freed. */
  hitBytes: number;
  /** The buffer that missed most of its planned reuse. */
  worst?: { name: string; missedBytes: number };
  /** The first one found. */
  overlap?: Overlap;
}

/**
 * Compares a step that was observed with its plan. A buffer hits with as many of its planned bytes as lie on memory
 * that was freed since the step began, at whatever address and by whichever buffers.
 */
export function measureReuse(graph: Graph, plan: PlannedReuse, observed: readonly Observation[]): Reuse {
  const handles = new Buffers(graph);
  const alive = new Map<ValueId, Interval>();
  const freed = new Intervals();
  let hitBytes = 0;
  let worst: { value: ValueId; missedBytes: number } | undefined;
  let overlap: Overlap | undefined;
  for (const seen of observed) {
    const value = seen.kind === 'freed' ? handles.freed(seen.value) : handles.made(seen.value);
    if (value === undefined) continue;
    if (seen.kind === 'freed') {
      freed.add(alive.get(value) as Interval);
      alive.delete(value);
      continue;
    }
    const place = { start: seen.address, end: seen.address + seen.bytes };
    const plannedBytes = seen.kind === 'made' ? (plan.buffers.get(value) ?? 0) : 0;
    const ownBytes = Math.min(plannedBytes, freed.overlap(place));
    const missedBytes = plannedBytes - ownBytes;
    hitBytes += ownBytes;
    if (missedBytes > (worst?.missedBytes ?? 0)) worst = { value, missedBytes };
    for (const [other, taken] of alive) {
      const bytes = overlapOf(taken, place);
      if (bytes > 0) overlap ??= { value, other, bytes };
    }
    alive.set(value, place);
    freed.remove(place);
  }
  return {
    plannedBytes: plan.plannedBytes,
    hitBytes,
    ...(worst && { worst: { name: describeValue(graph, worst.value), missedBytes: worst.missedBytes } }),
    ...(overlap && { overlap }),
  };
}

/** How far the engine followed the plan in one step, for people. */
export function reuseSentence({ plannedBytes, hitBytes, worst }: Reuse): string {
  const share = formatPercent(plannedBytes === 0 ? 1 : hitBytes / plannedBytes);
  const missed = worst === undefined ? '' : `; ${worst.name} missed most: ${formatBytes(worst.missedBytes)}`;
  return `a step is planned to use ${formatBytes(plannedBytes)} of its own memory again; ${formatBytes(hitBytes)} (${share}) were${missed}`;
}
