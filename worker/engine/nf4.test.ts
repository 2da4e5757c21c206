import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { dequantizeNf4, nf4BlockSize, nf4Levels, quantizeNf4 } from './nf4.ts';
import { generator } from './random.ts';

describe('quantizeNf4', () => {
  it('rounds each value to the nearest level of its block, whatever the length', () => {
    const lengths = fc.oneof(fc.integer({ min: 1, max: 200 }), fc.integer({ min: 8100, max: 17_000 }));
    const property = fc.property(lengths, fc.nat(), (length, seed) => {
      const random = generator(seed);
      // Later blocks are smaller, so that a value left over from an earlier one would change their scale.
      const values = Float32Array.from({ length }, (_, at) => (at >> 6 === 1 ? 0 : (random() - 0.5) / (1 + (at >> 6))));
      let absmax = 0;
      dequantizeNf4(quantizeNf4(values), new Float32Array(length)).forEach((actual, at) => {
        if (at % nf4BlockSize === 0) absmax = Math.max(...values.subarray(at, at + nf4BlockSize).map(Math.abs));
        const least = Math.min(...nf4Levels.map((level) => Math.abs(level * absmax - values[at]!)));
        assert.ok(Math.abs(Math.abs(actual - values[at]!) - least) <= 1e-6 * absmax);
      });
    });
    fc.assert(property, { numRuns: 12 });
  });
});
