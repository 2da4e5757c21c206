import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { planReduceScatters } from './buckets.ts';
import { rowsOf } from './sharding.ts';

describe('sharded buckets', () => {
  it('hold every element once, in the shard that owns it, and give each shard an equal share', () => {
    const sizes = fc.array(fc.integer({ min: 1, max: 700 }), { minLength: 1, maxLength: 6 });
    fc.assert(
      fc.property(sizes, fc.integer({ min: 2, max: 9 }), fc.integer({ min: 1, max: 40 }), (lengths, shards, lines) => {
        const variables = lengths.map((elements, index) => ({ index, layer: index + 1, elements }));
        const owners = lengths.map((length) => Array.from({ length }, (): number[] => []));
        for (const bucket of planReduceScatters(variables, shards, { bucketBytes: 64 * lines, maxBytes: 64 * lines })) {
          assert.equal(bucket.elements % (16 * shards), 0);
          const uses = new Uint8Array(bucket.elements);
          for (const { variable, first, offset, length } of rowsOf(bucket, (index) => lengths[index]!)) {
            for (let i = 0; i < length; i++) {
              assert.equal(uses[offset + i]!++, 0);
              owners[variable]![first + i]!.push(Math.floor(((offset + i) * shards) / bucket.elements));
            }
          }
        }
        const chunked = (length: number) =>
          Array.from({ length }, (_, at) => [Math.floor(at / Math.ceil(length / shards))]);
        assert.deepEqual(owners, lengths.map(chunked));
      }),
    );
  });
});
