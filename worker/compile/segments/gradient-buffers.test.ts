import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import type { Variable } from '../../graph/graph.ts';
import { planGradientBuffers } from './gradient-buffers.ts';
import type { StepValues } from './step-values.ts';

describe('sharded buckets', () => {
  it('hold every element of a shard once, in aligned rows of equal length', () => {
    const sizes = fc.array(fc.integer({ min: 1, max: 700 }), { minLength: 1, maxLength: 6 });
    fc.assert(
      fc.property(sizes, fc.integer({ min: 2, max: 9 }), fc.integer({ min: 1, max: 40 }), (lengths, shards, lines) => {
        const variables = lengths.map((length, index) => ({
          index,
          layer: index + 1,
          kind: 'trained',
          shape: [length],
        }));
        const buffers = planGradientBuffers(
          { add: () => 0 } as unknown as StepValues,
          variables as unknown as Variable[],
          ({ index }) => index >> 1,
          { gradientType: 'f32', maxBucketBytes: 64 * lines, shards },
        );
        const uses = lengths.map((length) => new Uint8Array(Math.ceil(length / shards)));
        for (const { bucket } of buffers.flatMap(({ buckets }) => buckets)) {
          assert.equal(bucket.elements % (16 * shards), 0);
          const columns = new Uint8Array(bucket.elements / shards);
          for (const { variable, first, offset, length } of bucket.parts) {
            for (let i = 0; i < length; i++) {
              assert.equal(columns[offset + i]!++, 0);
              assert.equal(uses[variable]![first + i]!++, 0);
            }
          }
        }
        assert.ok(uses.every((shard) => !shard.includes(0)));
      }),
    );
  });
});
