import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { transposeMatrix } from './transpose.ts';

describe('transposeMatrix', () => {
  it('reverses the axes of float32 and bfloat16 values, also across tiles', () => {
    const size = fc.integer({ min: 1, max: 20 });
    const property = fc.property(size, size, fc.integer({ min: 1, max: 3 }), (rows, inputs, window) => {
      const length = rows * inputs * window;
      for (const values of [new Float32Array(length), new Uint16Array(length)]) {
        const expected = values.slice();
        for (let at = 0; at < length; at++) {
          const row = Math.floor(at / (inputs * window));
          const input = Math.floor(at / window) % inputs;
          values[at] = at % 65_521;
          expected[((at % window) * inputs + input) * rows + row] = values[at]!;
        }
        assert.deepEqual(transposeMatrix(values, rows, undefined, window), expected);
      }
    });
    fc.assert(property, { examples: [[517, 175, 3]] });
  });
});
