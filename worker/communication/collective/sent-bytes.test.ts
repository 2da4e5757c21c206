import assert from 'node:assert/strict';
import type { ScheduledBucket } from '../types.ts';
import { sentBytes } from './sent-bytes.ts';

const elements = 6400;
const bytes = 4 * elements;
const parts = [{ variable: 0, first: 0, offset: 0, length: elements }];

/** What rank 0 of four sends in three submissions of one bucket, by link and content. */
function sentBy(ranksPerHost: number, bucket: Partial<ScheduledBucket>): Record<string, number> {
  const buckets = [{ id: 0, layer: 1, elements, parts, collective: 'two-shot' as const, reason: '', ...bucket }];
  const sent = sentBytes({ worldSize: 4, ranksPerHost, order: 'Priority', chunkBytes: 0, buckets }, 0, [3]);
  return Object.fromEntries(sent.map((each) => [`${each.link} ${each.content}`, each.bytes / 3]));
}

describe('sentBytes', () => {
  it('matches the formulas for one-shot, two-shot and a ring in bfloat16', () => {
    assert.deepEqual(sentBy(1, { collective: 'one-shot' }), { 'network gradients': 3 * bytes });
    assert.deepEqual(sentBy(4, { collective: 'two-shot' }), { 'pod gradients': 1.5 * bytes });
    assert.deepEqual(sentBy(1, { collective: 'nccl', elementBytes: 2 }), { 'network gradients': 0.75 * bytes });
    assert.deepEqual(sentBy(1, { collective: 'two-shot', elementBytes: 2 }), { 'network gradients': 0.75 * bytes });
  });

  it('tells the network from the links within a pod', () => {
    const byLink = (network: number, pod: number) => ({ 'network gradients': network, 'pod gradients': pod });
    assert.deepEqual(sentBy(2, { collective: 'one-shot' }), byLink(2 * bytes, bytes));
    // The pod reduces its gradients first, so that each of its ranks exchanges only its own half with the other pod.
    assert.deepEqual(sentBy(2, { collective: 'two-shot' }), byLink(bytes / 2, bytes));
    assert.deepEqual(sentBy(2, { collective: 'nccl' }), byLink(0.75 * bytes, 0.75 * bytes));
    assert.deepEqual(sentBy(4, { collective: 'nccl' }), { 'pod gradients': 1.5 * bytes });
  });

  it('tells gradients from weights and counts', () => {
    const betweenPods = { level: 'betweenPods', shards: 2 } as const;
    assert.deepEqual(sentBy(2, { ...betweenPods, phase: 'reduce-scatter' }), { 'network gradients': bytes / 2 });
    assert.deepEqual(sentBy(2, { ...betweenPods, phase: 'all-to-all' }), { 'network gradients': bytes / 4 });
    const gather = { level: 'withinPod', shards: 2, phase: 'all-gather', parts: [] } as const;
    assert.deepEqual(sentBy(2, gather), { 'pod weights': bytes / 2 });
    assert.deepEqual(sentBy(1, { collective: 'one-shot', elements: 1, parts: [] }), { 'network other': 12 });
  });
});
