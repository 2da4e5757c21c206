import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { candidates } from '../schedule/choose.ts';
import { groupOf } from '../schedule/sharding.ts';
import { type SumTree, sumTree } from '../testing/tree.ts';
import { type Collective, collectives } from '../types.ts';
import { programOf } from './program.ts';
import type { CollectiveShape, Content, Step } from './step.ts';

/** A symbolic element: one rank's input, such as 2, or a sum, such as ((0+1)+2). */
type Term = string | undefined;

interface Message {
  content: Content;
  label: number;
  length: number;
  /** Reads the current contents of the sender's buffer. */
  read: () => Term[];
}

const added = (tree: SumTree, terms: readonly Term[]): string =>
  typeof tree === 'number' ? String(terms[tree]) : `(${added(tree[0], terms)}+${added(tree[1], terms)})`;

/** A rank that executes its program symbolically. */
class Rank {
  /** The local gradient, reduced in place. */
  readonly numbers: Term[];
  readonly #steps: readonly Step[];
  readonly #rank: number;
  readonly #received: Term[][];
  #next = 0;

  constructor(collective: Collective, shape: CollectiveShape) {
    this.#steps = programOf(collective, shape);
    this.#rank = shape.rank;
    this.numbers = Array.from({ length: shape.elements * (shape.sharded?.group.length ?? 1) }, () =>
      String(shape.rank),
    );
    this.#received = Array.from({ length: shape.worldSize }, () => []);
  }

  get isDone(): boolean {
    return this.#next === this.#steps.length;
  }

  /**
   * Runs the program until it blocks. `queues[sender][receiver]` holds up to `capacity` messages. Returns whether any
   * progress was made.
   */
  advance(queues: Message[][][], capacity: number): boolean {
    const first = this.#next;
    while (!this.isDone && this.#act(this.#steps[this.#next]!, queues, capacity)) this.#next += 1;
    return this.#next > first;
  }

  #act(step: Step, queues: Message[][][], capacity: number): boolean {
    if (step.kind === 'flush') return queues[this.#rank]!.flat().length <= step.maxPending;
    const { offset, length } = step;
    const own = () => this.numbers.slice(offset, offset + length);
    switch (step.kind) {
      case 'send': {
        const waiting = step.to.map((to) => queues[this.#rank]![to]!);
        if (waiting.some((queue) => queue.length >= capacity)) return false;
        for (const queue of waiting)
          queue.push({ content: step.content, label: step.label ?? offset, length, read: own });
        return true;
      }
      case 'receive': {
        const message = queues[step.from]![this.#rank]!.shift();
        if (message === undefined) return false;
        const { content, label = offset } = step;
        assert.deepEqual([message.content, message.label, message.length], [content, label, length]);
        if (step.content === 'sum') this.numbers.splice(offset, length, ...message.read());
        else this.#received[step.from] = message.read();
        return true;
      }
      case 'add': {
        const parts = step.ranks.map((rank) => (rank === this.#rank ? own() : this.#received[rank]!));
        const tree = sumTree(parts.length);
        for (let i = 0; i < length; i++) {
          const terms = parts.map((part) => part[i]);
          this.numbers[offset + i] = added(tree, terms);
        }
        return true;
      }
      default:
        throw new Error(`unknown step ${JSON.stringify(step satisfies never)}`);
    }
  }
}

/** Runs all ranks to the end, in the given order, with three chunks of buffering per pair. */
function interleave(ranks: readonly Rank[], order: Iterator<number, number>): void {
  const queues = ranks.map(() => ranks.map((): Message[] => []));
  while (ranks.some((rank) => !rank.isDone)) {
    const first = order.next().value;
    const hasMoved = ranks.map((_, i) => ranks[(first + i) % ranks.length]!.advance(queues, 3));
    assert.ok(hasMoved.includes(true), 'deadlock');
  }
  assert.ok(queues.flat().every((queue) => queue.length === 0));
}

const shapes = fc
  .record({
    elements: fc.oneof(fc.integer({ min: 1, max: 40 }), fc.integer({ min: 1, max: 2000 })),
    chunkElements: fc.integer({ min: 1, max: 20 }).map((n) => 16 * n),
    hosts: fc.integer({ min: 1, max: 6 }),
    ranksPerHost: fc.integer({ min: 1, max: 4 }),
  })
  .map(({ hosts, ranksPerHost, ...shape }) => ({ ...shape, ranksPerHost, worldSize: hosts * ranksPerHost }));

for (const collective of collectives) {
  const possible = shapes.filter(({ worldSize }) => candidates(worldSize).includes(collective));

  describe(`${collective}: collective contract`, () => {
    it('reduces in tree order on every rank under any interleaving, with three chunks of buffering per pair', () => {
      fc.assert(
        fc.property(possible, fc.infiniteStream(fc.nat()), (shape, order) => {
          const { worldSize, elements } = shape;
          const ranks = Array.from({ length: worldSize }, (_, rank) => new Rank(collective, { ...shape, rank }));
          interleave(ranks, order);
          const everybody = Array.from({ length: worldSize }, (_, rank) => String(rank));
          const expected = Array(elements).fill(added(sumTree(worldSize), everybody));
          for (const { numbers } of ranks) assert.deepEqual(numbers, expected);
        }),
      );
    });

    it('sends 64-byte aligned messages of at most one chunk', () => {
      fc.assert(
        fc.property(possible, (shape) => {
          for (const step of programOf(collective, { ...shape, rank: shape.worldSize - 1 })) {
            if (step.kind === 'flush') continue;
            assert.ok(step.offset % 16 === 0 && step.length > 0 && step.length <= shape.chunkElements);
          }
        }),
      );
    });
  });
}

describe('the phases of two-shot', () => {
  const levels = fc.constantFrom('withinPod', 'betweenPods');

  it('reduce each row on its owner in tree order, and then gather it from there, at either level', () => {
    fc.assert(
      fc.property(
        shapes,
        levels,
        fc.integer({ min: 1, max: 90 }),
        fc.infiniteStream(fc.nat()),
        (shape, level, length, order) => {
          const { worldSize, ranksPerHost } = shape;
          const everybody = Array.from({ length: worldSize }, (_, rank) => rank);
          const placeOf = (rank: number) =>
            level === 'withinPod' ? Math.floor(rank / ranksPerHost) : rank % ranksPerHost;
          const peersOf = (rank: number) => everybody.filter((other) => placeOf(other) === placeOf(rank));
          const [scattered, gathered] = (['reduce-scatter', 'all-gather'] as const).map((phase) => {
            const ranks = everybody.map((rank) => {
              const group = groupOf(rank, worldSize, level, peersOf(rank).length);
              return new Rank('two-shot', {
                ...shape,
                rank,
                elements: length,
                sharded: { phase, group, rowElements: length },
              });
            });
            interleave(ranks, order);
            return ranks;
          });
          for (const owner of everybody) {
            const peers = peersOf(owner);
            const termsOf = ({ numbers }: Rank) => [
              ...new Set(numbers.slice(peers.indexOf(owner) * length).slice(0, length)),
            ];
            assert.deepEqual(termsOf(scattered![owner]!), [added(sumTree(peers.length), peers.map(String))]);
            for (const rank of peers) assert.deepEqual(termsOf(gathered![rank]!), [String(owner)]);
          }
        },
      ),
    );
  });
});

describe('an all-to-all', () => {
  it('delivers row j of each rank to rank j under any interleaving, and changes nothing else', () => {
    const lengths = fc.integer({ min: 1, max: 400 });
    const property = fc.property(shapes, lengths, fc.infiniteStream(fc.nat()), (shape, length, order) => {
      const { worldSize, ranksPerHost } = shape;
      const hosts = worldSize / ranksPerHost;
      const groups = Array.from({ length: worldSize }, (_, rank) => groupOf(rank, worldSize, 'betweenPods', hosts));
      const rowOf = (rank: number, row: number) => Array.from({ length }, (_, at) => `${rank} ${row} ${at}`);
      const initialRows = (rank: number) => Array.from({ length: 2 * hosts }, (_, row) => rowOf(rank, row));
      const ranks = groups.map((group, rank) => {
        const sharded = { phase: 'all-to-all', group, rowElements: length } as const;
        const running = new Rank('two-shot', { ...shape, rank, elements: length, sharded });
        running.numbers.splice(0, Infinity, ...initialRows(rank).flat());
        return running;
      });
      interleave(ranks, order);
      for (const [rank, group] of groups.entries()) {
        const own = group.indexOf(rank);
        const received = group.map((sender) => rowOf(sender, sender === rank ? hosts + own : own));
        assert.deepEqual(ranks[rank]!.numbers, [...initialRows(rank).slice(0, hosts), ...received].flat());
      }
    });
    fc.assert(property, { numRuns: 30 });
  });
});

describe('two-shot between hosts', () => {
  const sentToOthers = (ranksPerHost: number) =>
    programOf('two-shot', { elements: 6400, chunkElements: 160, worldSize: 8, rank: 0, ranksPerHost })
      .flatMap((step) => (step.kind === 'send' ? step.to.filter((to) => to >= 4).map(() => step.length) : []))
      .reduce((sum, length) => sum + length, 0);

  it('cuts inter-host traffic to a quarter with four ranks per host', () => {
    assert.deepEqual([sentToOthers(1), sentToOthers(4)], [6400, 1600]);
  });
});
