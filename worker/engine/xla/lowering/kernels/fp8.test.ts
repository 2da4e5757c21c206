import assert from 'node:assert/strict';
import type { Computation } from '../../../computation.ts';
import { fp8WordsPerRow, quantizeFp8 } from '../../../fp8.ts';
import { generator } from '../../../random.ts';
import { roundRow } from '../../../testing/e4m3.ts';
import { testSettings } from '../../../testing/native-setup.ts';
import type { PjrtClient } from '../../pjrt/client.ts';
import { openTestClient, runComputation } from '../testing/run-cases.ts';

type Matrix = number[][];

/** The rows differ in magnitude by many orders, and the second row of three or more is zero. */
function randomRows(rows: number, columns: number, spread: number): Matrix {
  const random = generator(rows, columns);
  return Array.from({ length: rows }, (_, row) => {
    const size = row === 1 && rows > 2 ? 0 : spread ** (random() - 1);
    return Array.from({ length: columns }, () => Math.fround(size * (random() - 0.5) * 2 ** (-8 * random())));
  });
}

const dot = (a: readonly number[], b: readonly number[]) => a.reduce((sum, value, at) => sum + value * b[at]!, 0);

function forwardOf(x: Matrix, weight: Matrix): Matrix {
  const channels = weight.map(roundRow);
  return x
    .map(roundRow)
    .map((token) => channels.map(({ codes, scale }) => dot(token.codes, codes) * token.scale * scale));
}

function backwardOf(dy: Matrix, weight: Matrix): Matrix {
  const channels = weight.map(roundRow);
  const columns = weight[0]!.map((_, input) => channels.map(({ codes }) => codes[input]!));
  const tokens = dy.map((row) => roundRow(row.map((value, at) => Math.fround(value * channels[at]!.scale))));
  return tokens.map(({ codes, scale }) => columns.map((column) => dot(codes, column) * scale));
}

/** Compares each token by itself, because a small one would vanish beside the others. */
function assertCloseRows(actual: ArrayLike<number>, expected: Matrix, tolerance: number): void {
  assert.equal(actual.length, expected.flat().length);
  expected.forEach((row, at) => {
    const error = Math.hypot(...row.map((value, column) => actual[at * row.length + column]! - value));
    assert.ok(error <= tolerance * Math.hypot(...row), `row ${at} is off by ${error / Math.hypot(...row)}`);
  });
}

for (const tier of ['@native', '@gpu'])
  describe(`FP8 kernels on the ${testSettings.device} ${tier}`, function () {
    this.timeout(300_000);
    let client: PjrtClient | undefined;
    before(function () {
      client = openTestClient(this);
    });
    after(() => client?.dispose());

    // Without the rounding to FP8, a row would be off by about 0.03. Tensor cores accumulate with about 14 bits.
    const tolerances = { float32: testSettings.device === 'gpu' ? 1e-3 : 1e-5, bfloat16: 6e-3 };
    const sizes = [
      [64, 256, 96],
      [5, 10, 7],
      [1, 64, 32],
    ] as const;
    for (const precision of ['float32', 'bfloat16'] as const)
      for (const [tokens, inputs, outputs] of sizes)
        it(`round ${tokens} tokens for a weight of ${inputs} × ${outputs} in both passes, in ${precision}`, () => {
          const weight = randomRows(outputs, inputs, 10);
          const x = randomRows(tokens, inputs, 1e6);
          const dy = randomRows(tokens, outputs, 1e12);
          const packed = quantizeFp8(Float32Array.from(weight.flat()), inputs);
          const shape = [inputs, outputs];
          const ofX = [tokens, inputs];
          const ofY = [tokens, outputs];
          const shapes = [[packed.length], ofX, ofY, ofY, ofX, [inputs * fp8WordsPerRow(outputs)], ofX];
          const backward = { kernel: 'Fp8MatMul', attrs: { shape, transposeB: true } };
          const computation: Computation = {
            values: shapes.map((each) => ({ shape: each, type: 'f32' })),
            parameters: [0, 1, 2],
            calls: [
              { kernel: 'Fp8MatMul', inputs: { a: 1, b: 0 }, attrs: { shape }, outputs: [3] },
              { ...backward, inputs: { a: 2, b: 0 }, outputs: [4] },
              { kernel: 'TransposeFp8', inputs: { x: 0 }, attrs: { shape }, outputs: [5] },
              { ...backward, inputs: { a: 2, b: 0, transposed: 5 }, outputs: [6] },
            ],
            results: [3, 4, 6],
            updates: [],
          };
          const given = [packed, Float32Array.from(x.flat()), Float32Array.from(dy.flat())];
          const [y, ...gradients] = runComputation(client!, computation, given, precision).outputs;
          assertCloseRows(y!.data, forwardOf(x, weight), tolerances[precision]);
          for (const { data } of gradients) assertCloseRows(data, backwardOf(dy, weight), tolerances[precision]);
        });

    it('dequantize a matrix and a stack of experts', () => {
      const rows = randomRows(6, 5, 10);
      const rounded = rows.map(roundRow).map(({ codes, scale }) => codes.map((code) => code * scale));
      const packed = quantizeFp8(Float32Array.from(rows.flat()), 5);
      const shapes = [[packed.length], [5, 6], [2, 3, 5]];
      const computation: Computation = {
        values: shapes.map((shape) => ({ shape, type: 'f32' })),
        parameters: [0],
        calls: [1, 2].map((id) => ({
          kernel: 'DequantizeFp8',
          inputs: { x: 0 },
          attrs: { shape: shapes[id] },
          outputs: [id],
        })),
        results: [1, 2],
        updates: [],
      };
      const [matrix, stack] = runComputation(client!, computation, [packed], 'float32').outputs;
      const transposed = rounded[0]!.map((_, input) => rounded.map((row) => row[input]!));
      assertCloseRows(matrix!.data, transposed, 1e-6);
      assertCloseRows(stack!.data, rounded, 1e-6);
    });
  });
