import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { MeanLoss } from './aggregate.ts';

describe('MeanLoss', () => {
  it('averages each step once, when all ranks have reported it, even if some are ahead', () => {
    const chunks = fc.array(fc.record({ rank: fc.nat(3), steps: fc.integer({ min: 0, max: 5 }) }));
    fc.assert(
      fc.property(fc.integer({ min: 1, max: 4 }), fc.nat(100), chunks, (worldSize, start, reports) => {
        const mean = new MeanLoss(worldSize);
        const done = Array.from({ length: worldSize }, () => start);
        const lossOf = (rank: number, step: number) => 10 * step + rank;
        let taken = start;
        for (const { rank, steps } of reports) {
          if (rank >= worldSize) continue;
          const losses = Array.from({ length: steps }, (_, i) => lossOf(rank, done[rank]! + 1 + i));
          done[rank]! += steps;
          mean.add(rank, done[rank]!, losses);
          const common = Math.min(...done);
          const means = Array.from({ length: common - taken }, (_, i) => 10 * (taken + 1 + i) + (worldSize - 1) / 2);
          assert.deepEqual(mean.take(), { step: common > taken ? common : 0, losses: means });
          taken = common;
        }
      }),
    );
  });
});
