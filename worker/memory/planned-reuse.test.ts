import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { definedBy } from './lifetimes.ts';
import { planStep } from './plan.ts';
import { plannedReuse } from './planned-reuse.ts';
import { arbitraryStep } from './testing/arbitrary-graph.ts';

describe('plannedReuse', () => {
  it('needs fresh memory only for the growth in live bytes', () => {
    fc.assert(
      fc.property(arbitraryStep, (step) => {
        const plan = planStep({ ...step, recycling: true });
        const { steady, baseBytes } = plan;
        const { allocatedBytes, plannedBytes } = plannedReuse(plan);
        const defined = steady.events.flatMap((event) => definedBy(step.graph, event));
        const definedBytes = defined.reduce((sum, value) => sum + step.graph.values[value]!.bytes, 0);
        assert.equal(allocatedBytes, definedBytes);
        assert.equal(allocatedBytes - plannedBytes, Math.max(baseBytes, ...steady.liveBytes) - baseBytes);
      }),
    );
  });

  it('plans no reuse without recycling', () => {
    fc.assert(
      fc.property(arbitraryStep, (step) => {
        assert.equal(plannedReuse(planStep({ ...step, recycling: false })).plannedBytes, 0);
      }),
    );
  });
});
