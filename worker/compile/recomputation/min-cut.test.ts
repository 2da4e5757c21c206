import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { minCut } from './min-cut.ts';

describe('minCut', () => {
  it('matches an exhaustive search', () => {
    const edge = fc.record({ from: fc.nat(6), to: fc.nat(6), capacity: fc.nat(9) });
    const property = fc.property(fc.array(edge, { minLength: 10, maxLength: 30 }), (edges) => {
      const costOf = (side: Set<number>) =>
        edges.reduce((sum, { from, to, capacity }) => sum + (side.has(from) && !side.has(to) ? capacity : 0), 0);
      const sides = Array.from(
        { length: 32 },
        (_, mask) => new Set([5, ...[0, 1, 2, 3, 4].filter((at) => (mask >> at) & 1)]),
      );
      const [best] = sides.sort((a, b) => costOf(a) - costOf(b) || a.size - b.size);
      assert.deepEqual(minCut(edges, 5, 6), best);
    });
    fc.assert(property);
  });
});
