import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Node } from '../graph/graph.ts';
import { planStep } from './plan.ts';
import { type ArbitraryStep, arbitraryStep } from './testing/arbitrary-graph.ts';
import { type Candidate, chooseWorkspaces } from './workspaces.ts';

const variant = fc.record({
  milliseconds: fc.integer({ min: 1, max: 1000 }),
  workspaceBytes: fc.integer({ min: 0, max: 900 }),
});
const subject = fc.record({
  step: arbitraryStep,
  lists: fc.array(fc.array(variant, { maxLength: 4 }), { maxLength: 24 }),
});

const planned = (
  { graph, buckets, nodeBytes, optimizerSlots }: ArbitraryStep,
  more: (node: Node) => number = () => 0,
) =>
  planStep({
    graph,
    buckets,
    nodeBytes: (node) => nodeBytes(node) + more(node),
    optimizerSlots,
    recycling: true,
  });

/** Assigns one candidate list, possibly empty, to each of the first nodes. */
function algorithmsOf(
  { graph }: ArbitraryStep,
  lists: readonly (readonly Candidate[])[],
): Map<number, readonly Candidate[]> {
  return new Map(lists.slice(0, graph.nodes.length).map((list, node) => [node, list]));
}

function setUp({ step, lists }: { step: ArbitraryStep; lists: readonly (readonly Candidate[])[] }) {
  const plan = planned(step);
  const algorithms = algorithmsOf(step, lists);
  const nodeBytes = (node: number) => step.nodeBytes(step.graph.nodes[node] as Node);
  const heldBytes = (node: number) => {
    const at = plan.steady.events.findIndex((event) => event.kind === 'run' && event.node === node);
    return (plan.steady.liveBytes[at - 1] ?? plan.baseBytes) + nodeBytes(node);
  };
  const chosen = chooseWorkspaces({ plan, nodeBytes, algorithms });
  return { plan, algorithms, heldBytes, chosen };
}

/** Total time if each convolution uses the fastest algorithm that fits, or else the smallest. */
function totalWithin(
  algorithms: ReadonlyMap<number, readonly Candidate[]>,
  heldBytes: (node: number) => number,
  peak: number,
): number {
  return [...algorithms].reduce((sum, [node, list]) => {
    if (list.length === 0) return sum;
    const least = Math.min(...list.map(({ workspaceBytes }) => workspaceBytes));
    const budget = Math.max(least, peak - heldBytes(node));
    const fitting = list.filter(({ workspaceBytes }) => workspaceBytes <= budget);
    return sum + Math.min(...fitting.map(({ milliseconds }) => milliseconds));
  }, 0);
}

describe('chooseWorkspaces', () => {
  it('predicts the exact peak including workspaces, and leaves the events unchanged', () => {
    fc.assert(
      fc.property(subject, ({ step, lists }) => {
        const { plan, chosen } = setUp({ step, lists });
        const again = planned(step, ({ id }) => chosen.workspaceBytes.get(id) ?? 0);
        assert.equal(again.peak.bytes, chosen.peakBytes);
        assert.deepEqual(again.steady, plan.steady);
      }),
    );
  });

  it('raises the peak by at most 25 %, unless a convolution needs more', () => {
    fc.assert(
      fc.property(subject, (given) => {
        const { plan, algorithms, heldBytes, chosen } = setUp(given);
        const needs = [...algorithms].map(([node, list]) =>
          list.length === 0 ? 0 : heldBytes(node) + Math.min(...list.map(({ workspaceBytes }) => workspaceBytes)),
        );
        assert.ok(chosen.peakBytes <= Math.max(1.25 * plan.peak.bytes, ...needs));
      }),
    );
  });

  it('picks the smallest peak whose total time is within 2 % of the best below the limit', () => {
    fc.assert(
      fc.property(subject, (given) => {
        const { plan, algorithms, heldBytes, chosen } = setUp(given);
        const needs = [...algorithms].flatMap(([node, list]) =>
          list.length === 0 ? [] : [heldBytes(node) + Math.min(...list.map(({ workspaceBytes }) => workspaceBytes))],
        );
        const lowest = Math.max(plan.peak.bytes, ...needs);
        const limit = Math.max(lowest, Math.floor(1.25 * plan.peak.bytes));
        const total = (peak: number) => totalWithin(algorithms, heldBytes, peak);
        const max = 1.02 * total(limit);
        const peaks = [...algorithms].flatMap(([node, list]) =>
          list.map(({ workspaceBytes }) => heldBytes(node) + workspaceBytes),
        );
        const candidates = [lowest, ...peaks.filter((peak) => peak > lowest && peak <= limit)].sort((a, b) => a - b);
        const smallest = candidates.find((peak) => total(peak) <= max + 1e-9);
        assert.equal(Math.max(chosen.peakBytes, lowest), smallest);
        assert.equal(chosen.milliseconds, total(smallest!));
      }),
    );
  });

  it('gives each convolution the fastest algorithm for its workspace', () => {
    fc.assert(
      fc.property(subject, (given) => {
        const { algorithms, chosen } = setUp(given);
        const total = [...chosen.workspaceBytes].reduce((sum, [node, bytes]) => {
          const fitting = (algorithms.get(node) ?? []).filter(({ workspaceBytes }) => workspaceBytes <= bytes);
          return sum + Math.min(...fitting.map(({ milliseconds }) => milliseconds));
        }, 0);
        assert.equal(total, chosen.milliseconds);
        const withAlgorithms = [...algorithms].flatMap(([node, list]) => (list.length === 0 ? [] : [node]));
        assert.deepEqual(
          [...chosen.workspaceBytes.keys()].sort((a, b) => a - b),
          withAlgorithms,
        );
      }),
    );
  });

  describe('with two convolutions', () => {
    const mib = 2 ** 20;
    const plan = {
      steady: {
        events: [
          { kind: 'run', node: 0 },
          { kind: 'run', node: 1 },
        ] as const,
        liveBytes: [2000 * mib, 4000 * mib],
      },
      baseBytes: 1000 * mib,
      peak: { bytes: 4000 * mib, event: 1, liveBytes: 2000 * mib },
    };
    const choose = (algorithms: readonly (readonly [number, number][])[]) =>
      chooseWorkspaces({
        plan,
        nodeBytes: (node) => (node === 0 ? 1000 * mib : 2000 * mib),
        algorithms: new Map(
          algorithms.map((list, node) => [
            node,
            list.map(([milliseconds, size]) => ({ milliseconds, workspaceBytes: size * mib })),
          ]),
        ),
      });

    it('uses the headroom below the peak, and reports what more memory would gain', () => {
      const chosen = choose([
        [
          [10, 2000],
          [20, 0],
        ],
        [
          [40, 3000],
          [50, 900],
          [90, 0],
        ],
      ]);
      assert.deepEqual([...chosen.workspaceBytes.values()], [2000 * mib, 900 * mib]);
      assert.equal(chosen.peakBytes, 4900 * mib);
      assert.equal(
        chosen.reason,
        'convolutions take 60.0 ms with workspaces within 4,900 MiB; 50.0 ms would need 7,000 MiB',
      );
    });

    it('trades up to 2 % of the time for less memory', () => {
      const chosen = choose([
        [[10, 0]],
        [
          [90, 1000],
          [91, 300],
          [93, 0],
        ],
      ]);
      assert.deepEqual([...chosen.workspaceBytes.values()], [0, 300 * mib]);
      assert.match(
        chosen.reason,
        /^convolutions take 101\.0 ms with workspaces within 4,300 MiB; 100\.0 ms would need 5,000 MiB$/,
      );
    });

    it('raises the limit for all convolutions if one cannot fit otherwise', () => {
      const chosen = choose([
        [
          [1, 7500],
          [2, 0],
        ],
        [
          [5, 9000],
          [9, 6000],
        ],
      ]);
      assert.deepEqual([...chosen.workspaceBytes.values()], [7500 * mib, 6000 * mib]);
      assert.equal(chosen.peakBytes, 10_000 * mib);
    });

    it('does not mention more memory if it would not help', () => {
      assert.equal(choose([[[10, 0]], []]).reason, 'convolutions take 10.0 ms with workspaces within 4,000 MiB');
    });
  });
});
