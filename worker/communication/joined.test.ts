import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { programOf } from './collective/program.ts';
import { joined } from './joined.ts';
import type { Collective } from './types.ts';

type Steps = ReturnType<typeof joined> extends Generator<infer S> ? S[] : never;

/** Ranks, and how many of them share a host. */
const worlds = [
  [2, 1],
  [3, 1],
  [4, 1],
  [4, 2],
  [5, 1],
  [6, 2],
  [8, 1],
  [8, 4],
] as const;

const groups = fc.record({
  world: fc.constantFrom(...worlds),
  collective: fc.constantFrom<Collective>('one-shot', 'two-shot', 'recursive-doubling'),
  sizes: fc.array(fc.integer({ min: 1, max: 600 }), { minLength: 1, maxLength: 4 }),
});

function stepsOf(
  collective: Collective,
  [worldSize, ranksPerHost]: readonly [number, number],
  sizes: readonly number[],
): Steps[] {
  return Array.from({ length: worldSize }, (_, rank) => {
    const parts = sizes.map((elements, i) => ({
      offset: 1000 * i,
      program: programOf(collective, { elements, chunkElements: 32, worldSize, rank, ranksPerHost }),
    }));
    return [...joined(parts)];
  });
}

describe('joined parts of a bucket', () => {
  it('are exchanged to the end, each message where it is due, with room for three between two ranks', () => {
    fc.assert(
      fc.property(groups, fc.infiniteStream(fc.nat()), ({ collective, world, sizes }, order) => {
        const [worldSize] = world;
        fc.pre(collective !== 'recursive-doubling' || Number.isInteger(Math.log2(worldSize)));
        const left = stepsOf(collective, world, sizes);
        const queues = left.map(() => left.map((): string[] => []));
        const advance = (rank: number): boolean => {
          const { act, offset } = left[rank]![0]!;
          if (act.kind === 'add') return true;
          if (act.kind === 'flush') return queues[rank]!.flat().length <= act.ahead;
          const name = `${act.content} ${offset + act.offset}`;
          if (act.kind === 'receive') {
            const came = queues[act.from]![rank]!.shift();
            if (came !== undefined) assert.equal(came, name);
            return came !== undefined;
          }
          const open = act.to.map((to) => queues[rank]![to]!);
          if (open.some((queue) => queue.length >= 3)) return false;
          for (const queue of open) queue.push(name);
          return true;
        };
        while (left.some((steps) => steps.length > 0)) {
          const first = order.next().value;
          const ranks = left.map((_, i) => (first + i) % worldSize).filter((rank) => left[rank]!.length > 0);
          const next = ranks.find(advance);
          assert.ok(next !== undefined, 'all ranks wait for each other');
          left[next]!.shift();
        }
      }),
    );
  });

  it('follow without a pause: the next begins before the last sums have come', () => {
    const [steps] = stepsOf('two-shot', [2, 1], [64, 64]);
    const nextBegins = steps!.findIndex(({ offset }) => offset === 1000);
    const lastSum = steps!.findLastIndex(({ act, offset }) => offset === 0 && act.kind === 'receive');
    assert.ok(nextBegins < lastSum);
  });
});
