import { formatBytes, formatPercent } from '../format.ts';
import type { Graph, ValueId } from '../graph/graph.ts';
import { describeValue } from './explain.ts';
import { type Interval, Intervals, overlapOf } from './intervals.ts';
import type { PlannedReuse } from './planned-reuse.ts';
import { RefCounts } from './ref-counts.ts';

/** One entry of a step's allocation trace. The trace starts with the `resident` handles that predate the step. */
export type Observation =
  | { kind: 'resident' | 'allocated'; value: ValueId; address: number; bytes: number }
  | { kind: 'freed'; value: ValueId };

/** Two live buffers that share memory, which indicates an engine bug. */
export interface Overlap {
  value: ValueId;
  other: ValueId;
  bytes: number;
}

/** Planned memory reuse compared with the behavior of the engine's allocator. */
export interface Reuse {
  plannedBytes: number;
  /** Planned bytes that were actually placed in memory freed during the same step. */
  hitBytes: number;
  /** The buffer with the most missed bytes. */
  worst?: { name: string; missedBytes: number };
  /** The first overlap in the trace. */
  overlap?: Overlap;
}

/**
 * Compares a step's allocation trace with its plan. A buffer's planned bytes count as hits if they are placed in any
 * memory freed since the step began, regardless of which buffer freed it.
 */
export function measureReuse(graph: Graph, plan: PlannedReuse, observed: readonly Observation[]): Reuse {
  const handles = new RefCounts(graph);
  const live = new Map<ValueId, Interval>();
  const freed = new Intervals();
  let hitBytes = 0;
  let worst: { value: ValueId; missedBytes: number } | undefined;
  let overlap: Overlap | undefined;
  for (const seen of observed) {
    const value = seen.kind === 'freed' ? handles.release(seen.value) : handles.retain(seen.value);
    if (value === undefined) continue;
    if (seen.kind === 'freed') {
      freed.add(live.get(value) as Interval);
      live.delete(value);
      continue;
    }
    const range = { start: seen.address, end: seen.address + seen.bytes };
    const plannedBytes = seen.kind === 'allocated' ? (plan.buffers.get(value) ?? 0) : 0;
    const reusedBytes = Math.min(plannedBytes, freed.overlap(range));
    const missedBytes = plannedBytes - reusedBytes;
    hitBytes += reusedBytes;
    if (missedBytes > (worst?.missedBytes ?? 0)) worst = { value, missedBytes };
    for (const [other, taken] of live) {
      const bytes = overlapOf(taken, range);
      if (bytes > 0) overlap ??= { value, other, bytes };
    }
    live.set(value, range);
    freed.remove(range);
  }
  return {
    plannedBytes: plan.plannedBytes,
    hitBytes,
    ...(worst && { worst: { name: describeValue(graph, worst.value), missedBytes: worst.missedBytes } }),
    ...(overlap && { overlap }),
  };
}

/** A human-readable summary of how closely the allocator followed the plan. */
export function reuseMessage({ plannedBytes, hitBytes, worst }: Reuse): string {
  const share = formatPercent(plannedBytes === 0 ? 1 : hitBytes / plannedBytes);
  const missed = worst === undefined ? '' : `; ${worst.name} missed most: ${formatBytes(worst.missedBytes)}`;
  return `the plan reuses ${formatBytes(plannedBytes)} per step; the allocator reused ${formatBytes(hitBytes)} (${share})${missed}`;
}
