import assert from 'node:assert/strict';
import { isDeepStrictEqual } from 'node:util';
import * as fc from 'fast-check';
import { planBuckets } from '../communication/schedule/buckets.ts';
import { accumulating } from '../graph/accumulate.ts';
import { type Graph, inputsOf, type Node, rootOf, type ValueId } from '../graph/graph.ts';
import type { Event } from './event.ts';
import { type PlanRequest, planStep } from './plan.ts';
import { type ArbitraryStep, arbitraryStep } from './testing/arbitrary-graph.ts';

const planned = (step: ArbitraryStep, recycling = true) => planStep({ ...step, recycling });
const holds = (property: (step: ArbitraryStep) => void) =>
  fc.assert(fc.property(arbitraryStep, property), { numRuns: 300 });

/** What an engine would do: handles by value, checked at every event. Returns the bytes alive after each. */
function replay({ graph, optimizerSlots }: ArbitraryStep, events: readonly Event[]): number[] {
  const resident = new Set<ValueId>([...graph.variables, ...graph.constants].map(({ value }) => value));
  const alive = new Set<ValueId>(resident);
  const gone = new Set<ValueId>();
  const slots = graph.variables.filter(({ kind }) => kind === 'trained').map(({ value }) => bytesOf(graph, value));
  const make = (value: ValueId) => {
    assert.ok(!alive.has(value) && !gone.has(value), `value ${value} is made twice`);
    alive.add(value);
  };
  const read = (value: ValueId) => assert.ok(alive.has(value), `value ${value} is read while it is not alive`);
  const bytes = events.map((event) => {
    if (event.kind === 'run') {
      const node = graph.nodes[event.node] as Node;
      inputsOf(node).forEach(read);
      node.outputs.forEach(make);
    }
    if (event.kind === 'feed' || event.kind === 'draw') make(event.value);
    if (['markReady', 'apply', 'accumulate', 'read'].includes(event.kind)) read((event as { value: ValueId }).value);
    if (event.kind === 'free') {
      read(event.value);
      alive.delete(event.value);
      gone.add(event.value);
    }
    const roots = new Set([...alive].map((value) => rootOf(graph, value)));
    return [...roots].reduce((sum, root) => sum + bytesOf(graph, root), 0) + optimizerSlots * total(slots);
  });
  assert.deepEqual(alive, resident, 'something of the step outlives it');
  return bytes;
}

const bytesOf = (graph: Graph, id: ValueId) => graph.values[id]?.bytes ?? 0;
const total = (numbers: readonly number[]) => numbers.reduce((sum, number) => sum + number, 0);

describe('planStep', () => {
  it('reads only what is alive, frees everything once, and predicts the bytes after every event', () => {
    holds((step) => {
      const { steady, first } = planned(step);
      assert.deepEqual(steady.liveBytes, replay(step, steady.events));
      assert.deepEqual(first.liveBytes, replay(step, first.events));
    });
  });

  it('predicts as well when nothing is freed before the end, and never more than that when it is', () => {
    holds((step) => {
      const kept = planned(step, false);
      assert.deepEqual(kept.steady.liveBytes, replay(step, kept.steady.events));
      const firstFree = kept.steady.events.findIndex(({ kind }) => kind === 'free');
      assert.ok(kept.steady.events.slice(firstFree).every(({ kind }) => kind === 'free'));
      assert.ok(planned(step).peak.bytes <= kept.peak.bytes);
    });
  });

  it('measures all gradients before the first update, and a gradient before its own, once the sums are there', () => {
    const passes = { all: ['gradientNorm'], own: ['lambNorms', 'update'] } as const;
    const passOf = (event: Event | undefined) => (event !== undefined && 'pass' in event ? event.pass : undefined);
    holds((step) => {
      for (const alone of [false, true]) {
        const { steady } = planStep({ ...step, ...(alone && { buckets: [] }), alone, passes, recycling: true });
        assert.deepEqual(steady.liveBytes, replay(step, steady.events));
        const taken = steady.events.filter((event) => passOf(event) !== undefined || event.kind === 'await');
        const order = ['await', 'gradientNorm', 'own'];
        const kinds = taken.map((event) => order.indexOf(event.kind === 'await' ? 'await' : (passOf(event) as string)));
        const ranked = kinds.map((rank) => (rank === -1 ? 2 : rank));
        const isTrained = (event: Event) =>
          'variable' in event && step.graph.variables[event.variable]?.kind === 'trained';
        const trained = ranked.filter((_, at) => taken[at]!.kind === 'await' || isTrained(taken[at]!));
        assert.deepEqual(
          trained,
          trained.toSorted((a, b) => a - b),
        );
        for (const { index } of step.graph.variables.filter(({ kind }) => kind === 'trained')) {
          const own = taken.filter((event) => 'variable' in event && event.variable === index).map(passOf);
          const parts = own.length / 3;
          assert.deepEqual(
            own,
            [...passes.all, ...passes.own].flatMap((pass) => Array(parts).fill(pass)),
          );
        }
      }
    });
  });

  it('hands nothing over in a step that accumulates gradients, and all that was accumulated in one that does not', () => {
    holds((step) => {
      fc.pre(step.graph.variables.some(({ kind }) => kind === 'trained'));
      const accumulates = { ...step, graph: accumulating(step.graph) };
      const plan = planned(accumulates);
      for (const streams of [plan, plan.accumulating!]) {
        assert.deepEqual(streams.steady.liveBytes, replay(accumulates, streams.steady.events));
        assert.deepEqual(streams.first.liveBytes, replay(accumulates, streams.first.events));
        const isLast = streams === plan;
        const { events } = streams.steady;
        assert.equal(events.filter(({ kind }) => kind === 'submit').length, isLast ? step.buckets.length : 0);
        assert.equal(events.filter(({ kind }) => kind === 'await').length, step.buckets.length);
        for (const event of events) if (event.kind === 'accumulate') assert.equal(event.isLast, isLast);
      }
      assert.ok(Math.max(...plan.accumulating!.steady.liveBytes) <= plan.peak.bytes);
    });
  });

  it('puts the peak where it is', () => {
    holds((step) => {
      const { steady, peak, baseBytes } = planned(step);
      const highs = steady.events.map((event, at) => {
        const before = steady.liveBytes[at - 1] ?? baseBytes;
        const during = event.kind === 'run' ? before + step.nodeBytes(step.graph.nodes[event.node] as Node) : 0;
        return Math.max(during, steady.liveBytes[at] as number);
      });
      assert.equal(peak.bytes, Math.max(baseBytes, ...highs));
      assert.equal(highs[peak.event] ?? baseBytes, peak.bytes);
    });
  });

  it('runs every node once', () => {
    holds((step) => {
      const ran = planned(step).steady.events.flatMap((event) => (event.kind === 'run' ? [event.node] : []));
      assert.deepEqual(
        ran.toSorted((a, b) => a - b),
        step.graph.nodes.map(({ id }) => id),
      );
    });
  });

  it('awaits each bucket once, updates a variable before anything reads it, and submits a bucket when it is whole', () => {
    holds((step) => {
      const { events } = planned(step).steady;
      const at = (wanted: (event: Event) => boolean) => events.findIndex(wanted);
      for (const { id, parts } of step.buckets) {
        const inBucket = events.filter((event) => 'bucket' in event && event.bucket === id).map(({ kind }) => kind);
        assert.equal(inBucket[0], 'await');
        assert.equal(inBucket.at(-1), 'submit');
        assert.equal(inBucket.length, 2 + 2 * parts.length);
        for (const { variable, ...place } of parts) {
          const { value, localGradient, kind } = step.graph.variables[variable]!;
          const way = kind === 'trained' ? { kind: 'update', pass: 'update' } : { kind: 'average' };
          const takes = { ...way, variable, bucket: id, ...place };
          const updated = at((event) => isDeepStrictEqual(event, takes));
          assert.notEqual(updated, -1);
          const read = at((event) => event.kind === 'run' && readsRoot(step.graph, event.node, value));
          assert.ok(read === -1 || updated < read);
          const hands = { kind: 'markReady', value: localGradient, bucket: id, ...place };
          assert.ok(at((event) => isDeepStrictEqual(event, hands)) > updated);
        }
      }
    });
  });

  it('takes in and hands over the parts of a large variable one after the other, each with its own bucket and its own place', () => {
    const variable = {
      index: 0,
      name: 'w',
      value: 0,
      shape: [40],
      layer: 1,
      kind: 'trained',
      localGradient: 1,
    } as const;
    const node = { kernel: 'Any', inputs: { x: 0 }, attrs: {}, layer: 1, role: 'weightGradient' } as const;
    const graph: Graph = {
      values: [0, 1].map((id) => ({ id, shape: [40], dtype: 'float32', bytes: 160 })),
      nodes: [{ ...node, id: 0, outputs: [1] }],
      variables: [variable],
      constants: [],
      draws: [],
      feeds: [],
      outputs: [],
      layerCount: 1,
    };
    const buckets = planBuckets([{ index: 0, layer: 1, elements: 40 }], { bucketBytes: 64, maxBytes: 64 });
    const { steady } = planStep({
      graph,
      nodeBytes: () => 0,
      buckets,
      optimizerSlots: 0,
      gpu: { receiveBytes: 0 },
      recycling: true,
    });
    const said = steady.events.flatMap((event) => {
      const place = 'first' in event ? ` from ${event.first}` : '';
      return [`${event.kind}${'bucket' in event ? ` ${event.bucket}` : ''}${place}`];
    });
    const takenIn = (bucket: number) => `await ${bucket}, update ${bucket} from ${16 * bucket}`;
    const markedReady = (bucket: number) => {
      return `markReady ${bucket} from ${16 * bucket}, submit ${bucket}`;
    };
    const [before, after] = [takenIn, markedReady].map((say) => [0, 1, 2].map(say).join(', '));
    assert.equal(said.join(', '), `${before}, free, run, ${after}`);
  });

  it('hands a local gradient over before any other node runs, once the node that makes it has run', () => {
    holds((step) => {
      const { events } = planned(step).steady;
      events.forEach((event, index) => {
        if (event.kind !== 'markReady') return;
        const before = events.slice(0, index).findLast((earlier) => earlier.kind === 'run');
        assert.ok(step.graph.nodes[before?.node ?? -1]?.outputs.includes(event.value));
      });
    });
  });

  it('takes local gradients in alone: each once, when no node to come reads the variable, in the bytes predicted', () => {
    holds((step) => {
      for (const gpu of [undefined, { receiveBytes: 0 }]) {
        const { events, liveBytes } = planStep({ ...step, buckets: [], alone: true, gpu, recycling: true }).steady;
        const applies = events.flatMap((event, at) => (event.kind === 'apply' ? [{ at, ...event }] : []));
        assert.deepEqual(
          applies.map(({ variable }) => variable).toSorted((a, b) => a - b),
          step.graph.variables.map(({ index }) => index),
        );
        for (const { at, variable } of applies) {
          const { value } = step.graph.variables[variable]!;
          assert.ok(
            events.slice(at).every((event) => event.kind !== 'run' || !readsRoot(step.graph, event.node, value)),
          );
        }
        assert.deepEqual(liveBytes, replay(step, events));
      }
    });
  });

  it('applies small local gradients together on a GPU, at the next large one or at the end', () => {
    const sizes = [1000, 100_000, 2000, 3000].map((elements) => 4 * elements);
    const values = [...sizes, ...sizes].map((bytes, id) => ({
      id,
      shape: [bytes / 4],
      dtype: 'float32' as const,
      bytes,
    }));
    const node = { kernel: 'Any', inputs: {}, attrs: {}, layer: 1, role: 'weightGradient' } as const;
    const graph: Graph = {
      values,
      nodes: sizes.map((_, id) => ({ ...node, id, outputs: [id + 4] })),
      variables: sizes.map((bytes, index) => {
        const [name, shape] = [`w${index}`, [bytes / 4]];
        return { index, name, value: index, shape, layer: 1, kind: 'trained', localGradient: index + 4 };
      }),
      constants: [],
      draws: [],
      feeds: [],
      outputs: [],
      layerCount: 1,
    };
    const request = { graph, nodeBytes: () => 0, buckets: [], optimizerSlots: 0, alone: true, recycling: true };
    const kinds = (gpu: PlanRequest['gpu']) =>
      planStep({ ...request, gpu })
        .steady.events.filter(({ kind }) => kind !== 'free')
        .map(({ kind }) => kind)
        .join(' ');
    assert.equal(kinds(undefined), 'run apply run apply run apply run apply');
    assert.equal(kinds({ receiveBytes: 0 }), 'run run apply apply run run apply apply');
  });

  it('leaves the sums to the drain after a step with nothing on its way, and takes all of them in there', () => {
    holds((step) => {
      const { steady, first, drain, baseBytes } = planned(step);
      const takesIn = ({ kind }: Event) => kind === 'await' || kind === 'update' || kind === 'average';
      assert.deepEqual(
        first.events,
        steady.events.filter((event) => !takesIn(event)),
      );
      assert.deepEqual(drain.events, steady.events.filter(takesIn));
      assert.ok(drain.liveBytes.every((bytes) => bytes === baseBytes));
    });
  });
});

function readsRoot(graph: Graph, node: number, root: ValueId): boolean {
  return inputsOf(graph.nodes[node] as Node).some((id) => rootOf(graph, id) === root);
}
