import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { agreedOrder, rankWithEqualNeighbor } from './rendezvous.ts';

describe('agreedOrder', () => {
  it("is rank 0's order, whatever a rank's own config says", () => {
    assert.equal(agreedOrder([{ order: 'FIFO' }, { order: '' }]), 'FIFO');
    assert.equal(agreedOrder([{ order: '' }, { order: 'Priority' }]), undefined);
  });
});

describe('The batches of a generator that cycles through a dataset', () => {
  const job = fc.record({
    ranks: fc.integer({ min: 2, max: 6 }),
    batchSize: fc.integer({ min: 1, max: 8 }),
    samples: fc.integer({ min: 1, max: 40 }),
  });
  const digests = (ranks: number, samples: number, firstOf: (rank: number, step: number) => number) =>
    Array.from({ length: ranks }, (_, rank) => [0, 1].map((step) => String(firstOf(rank, step) % samples)));

  it('pass if it shards them, even if the dataset is smaller than a global batch', () => {
    fc.assert(
      fc.property(job, ({ ranks, batchSize, samples }) => {
        const sharded = digests(ranks, samples, (rank, step) => (step * ranks + rank) * batchSize);
        assert.equal(rankWithEqualNeighbor(sharded), undefined);
      }),
      { seed: 1 },
    );
  });

  it('are refused if it ignores the rank, unless each batch is the whole dataset', () => {
    fc.assert(
      fc.property(job, ({ ranks, batchSize, samples }) => {
        const unsharded = digests(ranks, samples, (_, step) => step * batchSize);
        assert.equal(rankWithEqualNeighbor(unsharded), batchSize % samples === 0 ? undefined : 0);
      }),
      { seed: 1 },
    );
  });
});
