import assert from 'node:assert/strict';
import { planBuckets } from '../schedule/buckets.ts';
import { sentBytes } from './sent-bytes.ts';

describe('sentBytes', () => {
  it('matches the formulas for one-shot and two-shot', () => {
    const variables = [64, 6400].map((elements, index) => ({ index, layer: index, elements }));
    const [small, large] = planBuckets(variables, { bucketBytes: 1 });
    assert.ok(small !== undefined && large !== undefined);
    const plan = {
      worldSize: 4,
      ranksPerHost: 4,
      order: 'Priority' as const,
      chunkBytes: 0,
      buckets: [
        { ...small, collective: 'one-shot' as const, reason: '' },
        { ...large, collective: 'two-shot' as const, reason: '' },
      ],
    };
    const bytes = { 'recursive-doubling': 0, 'one-shot': 4 * 3 * 64, 'two-shot': (4 * 2 * 6400 * 3) / 4 };
    assert.deepEqual(sentBytes(plan, 0, 1), bytes);
    const inBfloat16 = { ...plan, buckets: plan.buckets.map((bucket) => ({ ...bucket, elementBytes: 2 })) };
    assert.deepEqual(sentBytes(inBfloat16, 0, 2), bytes);
  });
});
