import assert from 'node:assert/strict';
import { planAllReduce } from './plan.ts';
import { planRoutes } from './routes.ts';

describe('planAllReduce', () => {
  /** 10 Gbit/s between machines. */
  const constants = {
    alphaSeconds: 50e-6,
    betaSecondsPerByte: 0.8e-9,
    gammaSecondsPerByte: 0.2e-9,
    overheadSeconds: 4e-6,
  };
  const buckets = [{ id: 0, layer: 0, elements: 16 << 10, parts: [] }];
  const collectiveOf = (worldSize: number, computeThreadBytes: number) =>
    planAllReduce({ buckets, worldSize, constants, order: 'Priority', algorithm: 'Auto', computeThreadBytes })
      .buckets[0]?.collective;

  it('reduces a small bucket on the compute thread, unless the world size justifies waking a comm thread', () => {
    assert.equal(collectiveOf(4, 80 << 10), 'one-shot');
    assert.equal(collectiveOf(4, 0), 'two-shot');
    assert.equal(collectiveOf(256, 80 << 10), 'recursive-doubling');
  });

  it('uses smaller slices on slower links, so that preemption stays fast', () => {
    const sliceCount = (betaSecondsPerByte: number) => {
      const large = [{ id: 0, layer: 0, elements: 4 << 20, parts: [] }];
      const inputs = { buckets: large, worldSize: 4, order: 'Priority', algorithm: 'TwoShot' } as const;
      const [route] = planRoutes(planAllReduce({ ...inputs, constants: { ...constants, betaSecondsPerByte } }), 1);
      return route?.by === 'channels' ? route.slices.length : 0;
    };
    // 10 Gbit/s, 1 Gbit/s and 100 Mbit/s.
    assert.deepEqual([0.8e-9, 8e-9, 80e-9].map(sliceCount), [4, 14, 16]);
  });
});
