import assert from 'node:assert/strict';
import { planBuckets } from '../schedule/buckets.ts';
import { sentBytes } from './sent-bytes.ts';

describe('sentBytes', () => {
  it('matches the formulas for one-shot, two-shot and a ring in bfloat16', () => {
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
    const bytes = { 'one-shot': 4 * 3 * 64, 'two-shot': (4 * 2 * 6400 * 3) / 4 };
    assert.deepEqual(sentBytes(plan, 0, 1), bytes);
    const onGpus = { ...plan, buckets: [{ ...large, collective: 'nccl' as const, reason: '', elementBytes: 2 }] };
    assert.deepEqual(sentBytes(onGpus, 0, 2), { nccl: bytes['two-shot'] });
  });
});
