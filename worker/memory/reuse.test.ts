import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { type Graph, rootOf, type ValueId } from '../graph/graph.ts';
import type { Event } from './event.ts';
import type { Interval } from './intervals.ts';
import { definedBy } from './lifetimes.ts';
import { measureReuse, type Observation } from './measured-reuse.ts';
import { planStep } from './plan.ts';
import { plannedReuse } from './planned-reuse.ts';
import { type ArbitraryStep, arbitraryStep, choice } from './testing/arbitrary-graph.ts';

interface Allocator {
  take(bytes: number): number;
  give(address: number): void;
}

/** Places a buffer at either end of a large enough gap, or after all other buffers, as chosen by `pick`. */
function fitting(pick: (candidates: number) => number): Allocator {
  let taken: Interval[] = [];
  return {
    take(bytes) {
      const ends = [0, ...taken.map(({ end }) => end)];
      const candidates = ends.flatMap((start, at) => {
        const end = taken[at]?.start ?? Number.POSITIVE_INFINITY;
        if (end - start < bytes) return [];
        return Number.isFinite(end) ? [start, end - bytes] : [start];
      });
      const start = candidates[pick(candidates.length)] as number;
      taken = [...taken, { start, end: start + bytes }].toSorted((a, b) => a.start - b.start);
      return start;
    },
    give(address) {
      taken = taken.filter(({ start }) => start !== address);
    },
  };
}

const firstFit = () => fitting(() => 0);

function anyFit(choices: readonly number[]): Allocator {
  let turn = 0;
  return fitting((candidates) => Math.floor((choices[turn++ % choices.length] as number) * candidates));
}

function neverAgain(): Allocator {
  let next = 0;
  return { take: (bytes) => (next += bytes) - bytes, give: () => undefined };
}

const bytesOf = (graph: Graph, id: ValueId) => graph.values[id]?.bytes ?? 0;
const residents = ({ variables, constants }: Graph) => [...variables, ...constants].map(({ value }) => value);

/** The allocation trace of a step with this allocator. */
function observe(graph: Graph, events: readonly Event[], allocator: Allocator): Observation[] {
  const addresses = new Map<ValueId, number>();
  const handles = new Map<ValueId, number>();
  const seen: Observation[] = [];
  const make = (value: ValueId, kind: 'resident' | 'allocated' = 'allocated') => {
    const root = rootOf(graph, value);
    if (!addresses.has(root)) addresses.set(root, allocator.take(bytesOf(graph, root)));
    handles.set(root, (handles.get(root) ?? 0) + 1);
    seen.push({ kind, value, address: addresses.get(root)!, bytes: bytesOf(graph, root) });
  };
  for (const value of residents(graph)) make(value, 'resident');
  for (const event of events) {
    if (event.kind !== 'free') definedBy(graph, event).forEach((value) => make(value));
    else {
      const root = rootOf(graph, event.value);
      seen.push({ kind: 'freed', value: event.value });
      handles.set(root, handles.get(root)! - 1);
      if (handles.get(root) !== 0) continue;
      allocator.give(addresses.get(root)!);
      addresses.delete(root);
    }
  }
  return seen;
}

const eventsOf = (step: ArbitraryStep, recycling = true) => planStep({ ...step, recycling }).steady.events;
const holds = (property: (step: ArbitraryStep, choices: number[]) => void) => {
  const choices = fc.array(choice, { minLength: 1, maxLength: 20 });
  fc.assert(fc.property(arbitraryStep, choices, property), { numRuns: 150 });
};

describe('plannedReuse', () => {
  it('needs fresh memory only for the growth in live bytes', () => {
    holds((step) => {
      const { steady, baseBytes } = planStep({ ...step, recycling: true });
      const { allocatedBytes, plannedBytes, buffers } = plannedReuse(step.graph, steady.events);
      assert.equal(allocatedBytes - plannedBytes, Math.max(baseBytes, ...steady.liveBytes) - baseBytes);
      assert.equal(
        plannedBytes,
        [...buffers.values()].reduce((sum, bytes) => sum + bytes, 0),
      );
      for (const [value, bytes] of buffers) assert.ok(bytes > 0 && bytes <= bytesOf(step.graph, value));
    });
  });

  it('plans no reuse without recycling', () => {
    holds((step) => {
      const { plannedBytes, buffers } = plannedReuse(step.graph, eventsOf(step, false));
      assert.deepEqual([plannedBytes, buffers.size], [0, 0]);
    });
  });
});

describe('measureReuse', () => {
  const measured = (step: ArbitraryStep, allocator: Allocator) => {
    const events = eventsOf(step);
    const plan = plannedReuse(step.graph, events);
    return { plan, reuse: measureReuse(step.graph, plan, observe(step.graph, events, allocator)) };
  };

  it('hits every planned byte with first-fit allocation of equal-sized buffers', () => {
    holds(({ graph, ...step }) => {
      const values = graph.values.map((value) => ({ ...value, bytes: value.aliasOf === undefined ? 4 : 0 }));
      const { plan, reuse } = measured({ ...step, graph: { ...graph, values } }, firstFit());
      assert.deepEqual([reuse.hitBytes, reuse.plannedBytes], [plan.plannedBytes, plan.plannedBytes]);
    });
  });

  it('hits nothing if the allocator never reuses memory', () => {
    holds((step) => {
      const { plan, reuse } = measured(step, neverAgain());
      assert.deepEqual([reuse.hitBytes, reuse.plannedBytes], [0, plan.plannedBytes]);
    });
  });

  it('matches a byte-by-byte count and finds no overlap, for any allocator', () => {
    holds((step, choices) => {
      const events = eventsOf(step);
      const plan = plannedReuse(step.graph, events);
      const seen = observe(step.graph, events, anyFit(choices));
      const { hitBytes, overlap } = measureReuse(step.graph, plan, seen);
      assert.equal(hitBytes, hitsByByte(step.graph, plan.buffers, seen));
      assert.equal(overlap, undefined);
    });
  });

  it('reports two live buffers that overlap', () => {
    holds((step, [choice]) => {
      const events = eventsOf(step);
      const plan = plannedReuse(step.graph, events);
      const seen = observe(step.graph, events, firstFit());
      const allocations = seen.flatMap((each, at) =>
        each.kind !== 'freed' && each.value === rootOf(step.graph, each.value) ? at : [],
      );
      const last = allocations.at(-1);
      const victim = allocations[Math.floor(choice! * (allocations.length - 1))]!;
      const [taken, moved] = [seen[victim], seen[last]] as Extract<Observation, { address: number }>[];
      const gone = seen
        .slice(0, last)
        .some((each) => each.kind === 'freed' && rootOf(step.graph, each.value) === taken!.value);
      fc.pre(!gone && taken !== moved);
      const broken = seen.with(last, { ...moved!, address: taken!.address });
      const { overlap } = measureReuse(step.graph, plan, broken);
      assert.equal(overlap?.value, moved!.value);
      assert.ok(overlap.bytes > 0);
    });
  });

  const mib = 2 ** 20;
  const values = [4 * mib, 2 * mib, mib, 8].map((bytes, id) => {
    return { id, shape: [bytes / 4], dtype: 'float32', bytes } as const;
  });
  const graph: Graph = {
    values,
    nodes: [],
    variables: [],
    constants: [],
    randomInputs: [],
    feeds: [],
    outputs: [],
    layerCount: 1,
  };
  const feed = (value: ValueId): Event => ({ kind: 'feed', feed: 0, value });
  const seenAs = (kind: 'resident' | 'allocated', value: ValueId, address: number): Observation => {
    return { kind, value, address, bytes: values[value]!.bytes };
  };

  it('names the buffer with the most missed bytes', () => {
    const plan = plannedReuse(graph, [feed(0), { kind: 'free', value: 0 }, feed(1), feed(2), feed(3)]);
    assert.deepEqual([plan.allocatedBytes, plan.plannedBytes], [7 * mib + 8, 3 * mib + 8]);
    const seen = [
      seenAs('allocated', 0, 0),
      { kind: 'freed', value: 0 } as const,
      seenAs('allocated', 1, 3 * mib),
      seenAs('allocated', 2, 8 * mib),
      seenAs('allocated', 3, 9 * mib),
    ];
    assert.deepEqual(measureReuse(graph, plan, seen), {
      plannedBytes: 3 * mib + 8,
      hitBytes: mib,
      worst: { name: 'value 1', missedBytes: mib },
    });
  });
});

function hitsByByte(graph: Graph, planned: ReadonlyMap<ValueId, number>, seen: readonly Observation[]): number {
  const freed = new Set<number>();
  const live = new Map<ValueId, { address: number; bytes: number; handles: number }>();
  let hits = 0;
  for (const each of seen) {
    const root = rootOf(graph, each.value);
    const buffer = live.get(root);
    if (each.kind !== 'freed' && buffer !== undefined) buffer.handles += 1;
    else if (each.kind !== 'freed') {
      const bytes = Array.from({ length: each.bytes }, (_, at) => each.address + at);
      hits += Math.min(planned.get(root) ?? 0, bytes.filter((byte) => freed.has(byte)).length);
      for (const byte of bytes) freed.delete(byte);
      live.set(root, { ...each, handles: 1 });
    } else if (--buffer!.handles === 0) {
      for (let at = 0; at < buffer!.bytes; at++) freed.add(buffer!.address + at);
      live.delete(root);
    }
  }
  return hits;
}
