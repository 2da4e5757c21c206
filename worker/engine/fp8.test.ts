import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { dequantizeFp8, quantizeFp8 } from './fp8.ts';
import { generator } from './random.ts';
import { nearestE4m3, roundRow } from './testing/e4m3.ts';

/** Adding 0 removes the sign of a zero. */
const roundTrip = (values: Float32Array, columns: number) =>
  [...dequantizeFp8(quantizeFp8(values, columns), columns, new Float32Array(values.length))].map((value) => value + 0);

describe('quantizeFp8', () => {
  it('rounds each row to E4M3 with its own scale, whatever its length and magnitude', () => {
    const property = fc.property(fc.integer({ min: 1, max: 70 }), fc.nat(), (columns, seed) => {
      const random = generator(seed);
      const rows = [1e4, 0, 1, 1e-12].map((size) =>
        Array.from({ length: columns }, () => Math.fround(size * (random() - 0.5) * 2 ** (-20 * random()))),
      );
      const expected = rows
        .map(roundRow)
        .flatMap(({ codes, scale }) => codes.map((code) => Math.fround(code * scale) + 0));
      assert.deepEqual(roundTrip(Float32Array.from(rows.flat()), columns), expected);
    });
    fc.assert(property, { numRuns: 50, seed: 1 });
  });

  it('rounds ties to even, among normal and subnormal numbers', () => {
    const withTies = [448, ...Array.from({ length: 64 }, (_, at) => [at / 1024, -at / 16, 4 * at]).flat()];
    assert.deepEqual(
      roundTrip(Float32Array.from(withTies), withTies.length),
      withTies.map((value) => nearestE4m3(value) + 0),
    );
  });

  it('does not hide a value that is not finite', () => {
    for (const value of [Number.NaN, Infinity])
      assert.deepEqual(roundTrip(Float32Array.of(value, 1), 1).map(Number.isFinite), [false, true]);
  });
});
