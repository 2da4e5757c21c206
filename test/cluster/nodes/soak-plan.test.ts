import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { faultKinds, planFaults, soakNodes } from './soak-plan.ts';

describe('the faults of the soak test', () => {
  it('have every kind within 20 minutes, end in time, and overlap only on different nodes', () => {
    fc.assert(
      fc.property(fc.nat(), (seed) => {
        const faults = planFaults(seed, 1200);
        assert.deepEqual(faults, planFaults(seed, 1200));
        assert.equal(new Set(faults.map(({ kind }) => kind)).size, faultKinds.length);
        const freeAtSeconds = Array.from({ length: soakNodes }, () => 0);
        for (const { node, startSeconds, seconds } of faults) {
          assert.ok(freeAtSeconds[node]! < startSeconds && startSeconds + seconds <= 1200);
          freeAtSeconds[node] = startSeconds + seconds;
        }
      }),
    );
  });
});
