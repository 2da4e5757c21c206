import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { planReading, planRoutes } from './pieces.ts';

describe('planReading', () => {
  it('gives each rank one group of readers, which are in its own copy if that has any', () => {
    const property = fc.property(fc.integer({ min: 1, max: 4 }), fc.array(fc.boolean()), (shards, others) => {
      const canRead = Array.from({ length: shards * Math.ceil((others.length + 1) / shards) }, (_, rank) =>
        rank === 0 ? true : others[rank - 1] === true,
      );
      const shares = planReading(canRead, shards);
      assert.deepEqual(shares.map(Boolean), canRead);
      const copyOf = (rank: number) => Math.floor(rank / shards);
      for (const rank of canRead.keys()) {
        const readers = [...shares.keys()].filter((each) => {
          const { first = 0, end = 0 } = shares[each]?.ranks ?? {};
          return first <= rank && rank < end && first % shards === 0 && end % shards === 0;
        });
        assert.ok(readers.length > 0);
        const expected = readers.map((_, index) => ({ index, count: readers.length }));
        assert.deepEqual(
          readers.map((each) => shares[each]!.reader),
          expected,
        );
        const hasOwnReader = canRead.some((reads, each) => reads && copyOf(each) === copyOf(rank));
        assert.equal(
          readers.every((each) => copyOf(each) === copyOf(rank)),
          hasOwnReader,
        );
      }
    });
    fc.assert(property);
  });
});

describe('planRoutes', () => {
  it('reaches every shard once, in few hops and over few connections, and spreads the forwarding', () => {
    const property = fc.property(fc.integer({ min: 1, max: 1100 }), fc.nat(), (count, seed) => {
      const levels = Math.ceil(Math.log2(count) / 2);
      const routes = Array.from({ length: count }, (_, index) => planRoutes({ index, count }));
      const incoming = new Uint32Array(count);
      for (const { via } of routes.flat()) incoming[via]!++;
      assert.ok(Math.max(...routes.map(({ length }) => length)) <= 3 * levels);
      assert.ok(Math.max(...incoming) <= 6 * levels);

      /** Returns the shards that a broadcast reaches. Adds to `sent` the shards whose values each rank sends. */
      const reach = (index: number, depth: number, sent: Uint32Array): number[] => {
        assert.ok(depth <= levels);
        const below = routes[index]!.filter((route) => route.depth >= depth).flatMap((route) => {
          const reached = reach(route.via, route.depth + 1, sent);
          assert.deepEqual([Math.min(...reached), Math.max(...reached) + 1], [route.first, route.end]);
          return reached;
        });
        sent[index]! += below.length;
        return [index, ...below];
      };
      const reached = reach(seed % count, 0, new Uint32Array(count));
      assert.deepEqual([reached.length, new Set(reached).size], [count, count]);

      if (count > 80) return;
      const sent = new Uint32Array(count);
      for (let reader = 0; reader < count; reader++) reach(reader, 0, sent);
      // In units of what a rank has read.
      assert.ok(Math.max(...sent) / count <= 1.25 * levels);
    });
    const examples = [1, 5, 17, 64, 65, 257, 1024].map((count): [number, number] => [count, count - 1]);
    fc.assert(property, { numRuns: 25, examples });
  });
});
