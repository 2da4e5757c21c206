import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { programOf } from './collective/program.ts';
import { pipelineSlices } from './pipeline-slices.ts';
import type { Collective } from './types.ts';

type Steps = ReturnType<typeof pipelineSlices> extends Generator<infer S> ? S[] : never;

/** Pairs of world size and ranks per host. */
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
    return [...pipelineSlices(parts)];
  });
}

describe('pipelined slices', () => {
  it('complete in order without deadlock, with three messages of buffering per pair', () => {
    fc.assert(
      fc.property(groups, fc.infiniteStream(fc.nat()), ({ collective, world, sizes }, order) => {
        const [worldSize] = world;
        fc.pre(collective !== 'recursive-doubling' || Number.isInteger(Math.log2(worldSize)));
        const left = stepsOf(collective, world, sizes);
        const queues = left.map(() => left.map((): string[] => []));
        const advance = (rank: number): boolean => {
          const { operation, offset } = left[rank]![0]!;
          if (operation.kind === 'add') return true;
          if (operation.kind === 'flush') return queues[rank]!.flat().length <= operation.maxPending;
          const name = `${operation.content} ${offset + operation.offset}`;
          if (operation.kind === 'receive') {
            const actual = queues[operation.from]![rank]!.shift();
            if (actual !== undefined) assert.equal(actual, name);
            return actual !== undefined;
          }
          const open = operation.to.map((to) => queues[rank]![to]!);
          if (open.some((queue) => queue.length >= 3)) return false;
          for (const queue of open) queue.push(name);
          return true;
        };
        while (left.some((steps) => steps.length > 0)) {
          const first = order.next().value;
          const ranks = left.map((_, i) => (first + i) % worldSize).filter((rank) => left[rank]!.length > 0);
          const next = ranks.find(advance);
          assert.ok(next !== undefined, 'deadlock');
          left[next]!.shift();
        }
      }),
    );
  });

  it('start the next slice before the previous results arrive', () => {
    const [steps] = stepsOf('two-shot', [2, 1], [64, 64]);
    const nextBegins = steps!.findIndex(({ offset }) => offset === 1000);
    const lastSum = steps!.findLastIndex(({ operation, offset }) => offset === 0 && operation.kind === 'receive');
    assert.ok(nextBegins < lastSum);
  });
});
