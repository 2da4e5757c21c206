import assert from 'node:assert/strict';
import { planBuckets } from '../schedule/buckets.ts';
import type { ExchangePlan } from '../types.ts';
import { planDeviceExchange, receiveBuffers } from './plan.ts';

const variables = [100, 200, 1_000, 50_000, 300_000].map((elements, index) => ({ index, layer: index, elements }));
const buckets = planBuckets(variables, { bucketBytes: 64 << 10 });

function planOf(worldSize: number, order: ExchangePlan['order'] = 'Priority'): ExchangePlan {
  const scheduled = buckets.map((bucket) => ({ ...bucket, collective: 'split-sum' as const, reason: '' }));
  return { worldSize, ranksPerHost: worldSize, order, chunkBytes: 0, buckets: scheduled };
}

describe('the exchange between devices', () => {
  it('sends the first layers beside the bulk, and everything in one order where the job asks for that', () => {
    const streams = (order: ExchangePlan['order']) =>
      new Set(planDeviceExchange(planOf(4, order), 0).buckets.map(({ stream }) => stream));
    const { buckets: planned } = planDeviceExchange(planOf(4), 0);
    assert.equal(planned[0]?.stream, 'urgent');
    assert.equal(planned.at(-1)?.stream, 'bulk');
    assert.deepEqual(streams('Fifo'), new Set(['bulk']));
  });

  it('needs receive buffers of the size of a bucket, however many ranks there are', () => {
    for (const worldSize of [2, 3, 8, 64, 256]) {
      const { urgent, bulk } = receiveBuffers(buckets, worldSize, 'Priority');
      assert.ok(bulk >= 300_000 && bulk < 300_000 + 16 * worldSize, `${bulk} elements for ${worldSize} ranks`);
      assert.ok(urgent < bulk);
    }
    assert.deepEqual(receiveBuffers(buckets, 1, 'Priority'), { urgent: 0, bulk: 0 });
  });
});
