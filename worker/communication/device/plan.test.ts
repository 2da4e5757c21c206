import assert from 'node:assert/strict';
import { planBuckets } from '../schedule/buckets.ts';
import type { AllReducePlan } from '../types.ts';
import { planDeviceAllReduce, receiveBuffers } from './plan.ts';

const variables = [100, 200, 1_000, 50_000, 300_000].map((elements, index) => ({ index, layer: index, elements }));
const buckets = planBuckets(variables, { bucketBytes: 64 << 10 });

function planOf(worldSize: number, order: AllReducePlan['order'] = 'Priority'): AllReducePlan {
  const scheduled = buckets.map((bucket) => ({ ...bucket, collective: 'two-shot' as const, reason: '' }));
  return { worldSize, ranksPerHost: worldSize, order, chunkBytes: 0, buckets: scheduled };
}

describe('planDeviceAllReduce', () => {
  it('puts the first layers on the urgent stream, and uses one stream for FIFO', () => {
    const streams = (order: AllReducePlan['order']) =>
      new Set(planDeviceAllReduce(planOf(4, order), 0).buckets.map(({ stream }) => stream));
    const { buckets: planned } = planDeviceAllReduce(planOf(4), 0);
    assert.equal(planned[0]?.stream, 'urgent');
    assert.equal(planned.at(-1)?.stream, 'bulk');
    assert.deepEqual(streams('FIFO'), new Set(['bulk']));
  });

  it('sizes receive buffers by the largest bucket, independent of world size', () => {
    for (const worldSize of [2, 3, 8, 64, 256]) {
      const { urgent, bulk } = receiveBuffers(buckets, worldSize, 'Priority');
      assert.ok(bulk >= 300_000 && bulk < 300_000 + 16 * worldSize, `${bulk} elements for ${worldSize} ranks`);
      assert.ok(urgent < bulk);
    }
    assert.deepEqual(receiveBuffers(buckets, 1, 'Priority'), { urgent: 0, bulk: 0 });
  });
});
