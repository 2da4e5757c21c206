import assert from 'node:assert/strict';
import * as fc from 'fast-check';
import { blockElements, type QuantizedBits, quantizedWords } from '../../../block-quantization.ts';
import type { Computation } from '../../../computation.ts';
import { roundToHalves, widenBfloat16 } from '../../../host-kernels.ts';
import { generator } from '../../../random.ts';
import { testSettings } from '../../../testing/native-setup.ts';
import type { PjrtClient } from '../../pjrt/client.ts';
import { openTestClient, runComputation } from '../testing/run-cases.ts';

function blocksOf(row: Float32Array): Float32Array[] {
  const length = Math.ceil(row.length / blockElements);
  return Array.from({ length }, (_, block) => row.subarray(block * blockElements, (block + 1) * blockElements));
}

function scaleOf(block: Float32Array, bits: QuantizedBits): number {
  const largest = Math.max(...block.map(Math.abs));
  return widenBfloat16(roundToHalves(Float32Array.of(largest / (2 ** (bits - 1) - 1)), 'bfloat16'))[0]!;
}

for (const tier of ['@native', '@gpu'])
  describe(`block quantization on the ${testSettings.device} ${tier}`, function () {
    this.timeout(300_000);
    let client: PjrtClient | undefined;
    before(function () {
      client = openTestClient(this);
    });
    after(() => client?.dispose());

    function roundTrip(x: Float32Array, rows: number, bits: QuantizedBits) {
      const elements = x.length / rows;
      const shapes = [[rows, elements], [rows, quantizedWords(elements, bits)], [2], [rows, elements]];
      const computation: Computation = {
        values: shapes.map((shape) => ({ shape, type: 'f32' })),
        parameters: [0],
        calls: [
          { kernel: 'QuantizeBlocks', inputs: { x: 0 }, attrs: { bits }, outputs: [1, 2] },
          { kernel: 'DequantizeBlocks', inputs: { x: 1 }, attrs: { bits, elements }, outputs: [3] },
        ],
        results: [3, 2],
        updates: [],
      };
      const [decoded, sums] = runComputation(client!, computation, [x], 'float32').outputs;
      return { decoded: decoded!.data as Float32Array, sums: sums!.data };
    }

    it("rounds each value to the nearest multiple of its block's scale, for any length and magnitude", () => {
      const cases = fc.record({
        bits: fc.constantFrom(4, 8),
        rows: fc.integer({ min: 1, max: 3 }),
        elements: fc.oneof(fc.constantFrom(1, 64, 128), fc.integer({ min: 1, max: 700 })),
        seed: fc.nat(),
      });
      const property = fc.property(cases, ({ bits, rows, elements, seed }) => {
        const random = generator(seed);
        const magnitudes = Array.from({ length: rows * elements }, () => 10 ** (50 * random() - 25));
        const x = Float32Array.from(magnitudes, (_, at) => (random() - 0.5) * magnitudes[at >> 6]!);
        const { decoded } = roundTrip(x, rows, bits);
        for (let row = 0; row < rows; row++) {
          const blocksIn = (values: Float32Array) => blocksOf(values.subarray(row * elements, (row + 1) * elements));
          for (const [index, block] of blocksIn(x).entries()) {
            const scale = scaleOf(block, bits);
            for (const [at, value] of blocksIn(decoded)[index]!.entries()) {
              assert.ok(Number.isInteger(value / scale), `${value} is no multiple of ${scale}`);
              assert.ok(Math.abs(value - block[at]!) <= 0.5001 * scale, `${block[at]} became ${value}`);
            }
          }
        }
      });
      fc.assert(property, { numRuns: 12 });
    });

    for (const bits of [4, 8] as const) {
      it(`keeps zeros, and spreads NaN and infinity to their blocks only, in ${bits} bits`, () => {
        const x = new Float32Array(6 * blockElements).fill(1, 4 * blockElements);
        x.set([Number.NaN], blockElements + 5);
        x.set([-Infinity], 2 * blockElements + 63);
        // This is the NaN that a GPU computes. Rounding its bits up would carry into the sign.
        new Uint32Array(x.buffer).set([0x7fff_ffff], 4 * blockElements);
        const blocks = blocksOf(roundTrip(x, 1, bits).decoded);
        const finiteCounts = blocks.map((block) => block.filter(Number.isFinite).length);
        assert.deepEqual(finiteCounts, [64, 0, 0, 64, 0, 64]);
        assert.deepEqual([...new Set([...blocks[0]!, ...blocks[3]!])], [0]);
      });

      it(`measures the rounding error of uniform values in ${bits} bits`, () => {
        const random = generator(1);
        const x = Float32Array.from({ length: 1 << 16 }, () => 2 * random() - 1);
        const [squaredError, squaredNorm] = roundTrip(x, 2, bits).sums;
        // The variances are step² / 12 and 1/3.
        const expected = 1 / (2 ** (bits - 1) - 1) / 2;
        assert.ok(Math.abs(Math.sqrt(squaredError! / squaredNorm!) / expected - 1) < 0.08);
      });
    }
  });
