import assert from 'node:assert/strict';
import type { Computation } from '../../computation.ts';
import { fillUniform } from '../../random.ts';
import type { KernelCase, Operand } from '../../testing/kernel-cases.ts';
import type { PjrtClient } from '../pjrt/client.ts';
import { lowerComputation, type Target } from './lower.ts';
import { assertClose, openTestClient, runCases, runComputation } from './testing/run-cases.ts';

const target: Target = { platform: 'cpu', precision: 'float32', computeCapability: 0 };
const vector = (...values: number[]): Operand => ({ shape: [values.length], values });

/** Adds pixels to a donated total, and returns their negation. */
function accumulation(origin: string, kernel = 'Add'): Computation {
  const total = { shape: [2], type: 'f32' } as const;
  return {
    values: [{ shape: [2], type: 'ui8' }, total, total, { shape: [2, 1], type: 'i32' }],
    parameters: [0, 1],
    calls: [
      { kernel, inputs: { a: 0, b: 1 }, attrs: {}, outputs: [2], origin },
      { kernel: 'Neg', inputs: { x: 0 }, attrs: {}, outputs: [3] },
    ],
    results: [3],
    updates: [{ parameter: 1, value: 2 }],
  };
}

/** state = state · weight + state, for the 1 × 1 parameters weight and state. */
function recurrence(steps: number): Computation {
  const calls = Array.from({ length: steps }, (_, step) => 2 * step + 1).flatMap((state) => [
    { kernel: 'BatchMatMul', inputs: { a: state, b: 0 }, attrs: {}, outputs: [state + 1] },
    { kernel: 'Add', inputs: { a: state + 1, b: state }, attrs: {}, outputs: [state + 2] },
  ]);
  const values = Array.from({ length: 2 * steps + 2 }, () => ({ shape: [1, 1], type: 'f32' as const }));
  return { values, parameters: [0, 1], calls, results: [2 * steps + 1], updates: [] };
}

type ResidualCase = Partial<{ rows: number; addendRows: number; readers: number; platform: Target['platform'] }>;

describe('lowerComputation', () => {
  it('sums FP8 products inexactly only in the forward pass', () => {
    const precisionOf = (transposeB: boolean) => {
      const values = [[16 + 64], [8, 16], [8, 16]].map((shape) => ({ shape, type: 'f32' as const }));
      const call = {
        kernel: 'Fp8MatMul',
        inputs: { a: 1, b: 0 },
        attrs: { shape: [16, 16], transposeB },
        outputs: [2],
      };
      const computation = { values, parameters: [0, 1], calls: [call], results: [2], updates: [] };
      const { text } = lowerComputation(computation, { platform: 'cuda', precision: 'bfloat16', computeCapability: 9 });
      return /dot_general.*precision (\w+)>.*f8E4M3FN/.exec(text)?.[1];
    };
    assert.deepEqual([precisionOf(false), precisionOf(true)], ['DEFAULT', 'HIGHEST']);
  });

  it('fences the state of each iteration of a loop, but not two uses of a weight', () => {
    const fences = (steps: number) =>
      lowerComputation(recurrence(steps), target).text.split('optimization_barrier').length - 1;
    assert.equal(fences(2), 0);
    assert.equal(fences(20) - fences(10), 10);
  });

  it('materializes a large sum that two calls read, but only on a CPU', () => {
    const barriers = ({ rows = 256, addendRows = rows, readers = 2, platform = target.platform }: ResidualCase) => {
      const shapes = [[rows, 64], [addendRows, 64], [rows, 64], ...Array.from({ length: 3 }, () => [rows * 64])];
      const calls = [
        { kernel: 'Add', inputs: { a: 0, b: 1 }, attrs: {}, outputs: [2] },
        { kernel: 'Reshape', inputs: { x: 2 }, attrs: { shape: [-1] }, outputs: [3] },
        { kernel: 'Multiply', inputs: { a: 3, b: 3 }, attrs: {}, outputs: [4] },
        { kernel: 'Neg', inputs: { x: 3 }, attrs: {}, outputs: [5] },
      ].slice(0, 2 + readers);
      const values = shapes.map((shape) => ({ shape, type: 'f32' as const }));
      const computation = { values, parameters: [0, 1], calls, results: [4, 5].slice(0, readers), updates: [] };
      return lowerComputation(computation, { ...target, platform }).text.split('optimization_barrier').length - 1;
    };
    assert.equal(barriers({}), 1);
    for (const other of [{ readers: 1 }, { rows: 2 }, { addendRows: 1 }, { platform: 'cuda' }] as const)
      assert.equal(barriers(other), 0, JSON.stringify(other));
  });

  it('keeps the terms of a matrix-vector product in float32, which XLA would round to bfloat16 on a GPU', () => {
    const typeOfProduct = (rows: number, columns: number) => {
      const shapes = [
        [rows, 4],
        [4, columns],
        [rows, columns],
      ];
      const values = shapes.map((shape) => ({ shape, type: 'bf16' as const }));
      const calls = [{ kernel: 'BatchMatMul', inputs: { a: 0, b: 1 }, attrs: {}, outputs: [2] }];
      const computation = { values, parameters: [0, 1], calls, results: [2], updates: [] };
      const { text } = lowerComputation(computation, { platform: 'cuda', precision: 'bfloat16', computeCapability: 9 });
      return /dot_general.*-> \(?tensor<\d+x\d+x(\w+)>/.exec(text)?.[1];
    };
    assert.deepEqual([typeOfProduct(1, 3), typeOfProduct(3, 1), typeOfProduct(2, 3)], ['f32', 'f32', 'bf16']);
  });

  it('gives equal text for equal layers', () => {
    assert.deepEqual(lowerComputation(accumulation('first'), target), lowerComputation(accumulation('second'), target));
  });

  it('donates updated parameters to the outputs after the results', () => {
    assert.match(lowerComputation(accumulation('sum'), target).text, /tensor<2xf32> \{tf.aliasing_output = 1 : i32\}/);
  });

  it('names a kernel without a lowering and its layer', () => {
    assert.throws(() => lowerComputation(accumulation('spectrum', 'FFT'), target), {
      code: 'kernelMissing',
      message: /no FFT \(in spectrum\)/,
    });
  });
});

describe('lowered computations @native', function () {
  this.timeout(60_000);
  let client: PjrtClient;
  before(function () {
    client = openTestClient(this);
  });
  after(() => client?.dispose());

  const run = (subject: KernelCase, precision = target.precision) =>
    runCases(client, [subject], precision)[0]!.map(({ data }) => [...data]);

  it('read pixels as float32 and convert outputs to their declared types', () => {
    const { outputs } = runComputation(
      client,
      accumulation('sum'),
      [Uint8Array.of(1, 255), Float32Array.of(0.5, 2)],
      'float32',
    );
    assert.deepEqual(
      outputs.map(({ data }) => data),
      [Int32Array.of(-1, -255), Float32Array.of(1.5, 257)],
    );
  });

  it('carry state across loop fences', () => {
    const { outputs } = runComputation(client, recurrence(6), [Float32Array.of(2), Float32Array.of(1)], 'float32');
    assert.deepEqual([...outputs[0]!.data], [3 ** 6]);
  });

  it('embed constants exactly', () => {
    const values = [1 / 3, 1e-30, -3.4e38, NaN, Infinity, -Infinity];
    assert.deepEqual(run({ kernel: 'Constant', inputs: {}, attrs: { shape: [2, 3], dtype: 'float32', values } }), [
      values.map(Math.fround),
    ]);
  });

  it('draw the same random numbers as the host', () => {
    const expected = new Float32Array(300);
    fillUniform({ key: [-123456789, 987654321], min: 0, width: 1 }, expected);
    const keys: Operand = { shape: [2, 2], dtype: 'int32', values: [0, 0, -123456789, 987654321] };
    const draw = (min: number, width: number) =>
      run({ kernel: 'RandomUniform', inputs: { keys }, attrs: { row: 1, shape: [20, 15], min, width } })[0]!;
    assert.deepEqual(draw(0, 1), [...expected]);
    assertClose(
      draw(-1, 3),
      expected.map((u) => 3 * u - 1),
      2e-7,
    );
  });

  it('gather NaN for an index that is out of bounds', () => {
    const indices: Operand = { ...vector(-1, 1, 2), dtype: 'int32' };
    assert.deepEqual(run({ kernel: 'GatherV2', inputs: { x: vector(5, 6), indices }, attrs: { axis: 0 } }), [
      [NaN, 6, NaN],
    ]);
  });

  it('keep the batch variance if the mean is large', () => {
    const x = { shape: [2, 2, 1], values: [99_999, 100_001, 99_997, 100_003] };
    for (const precision of ['float32', 'tf32'] as const) {
      assert.deepEqual(run({ kernel: 'BatchNormStatistics', inputs: { x } }, precision), [[100_000], [5]]);
    }
  });

  it('derive the mask of a clipped ReLU from the input of its batch normalization', () => {
    const column = (...values: number[]) => ({ shape: [values.length, 1], values });
    const normalization = { x: column(3, 1, 0, -2, -4), gamma: vector(-4), mean: vector(0.5), variance: vector(3) };
    const gradients = (inputs: KernelCase['inputs'], limit?: number) =>
      run({
        kernel: 'BatchNormTrainingGrad',
        inputs: { ...normalization, ...inputs },
        attrs: { epsilon: 1, limit },
      }).flat();
    const rectified = { dy: column(1, 2, 3, 4, 5), beta: vector(0.5), y: column(0, 0, 1.5, 5.5, 9.5) };
    assertClose(gradients(rectified), gradients({ dy: column(0, 0, 3, 4, 5) }), 1e-6);
    assertClose(gradients(rectified, 6), gradients({ dy: column(0, 0, 3, 4, 0) }), 1e-6);
  });

  it('do not change a materialized value', () => {
    assert.deepEqual(run({ kernel: 'Materialize', inputs: { x: vector(1.5) } }, 'bfloat16'), [[1.5]]);
  });

  it('apply given batch statistics', () => {
    const statistics = { mean: vector(2), variance: vector(3) };
    const attrs = { epsilon: 1, momentum: 0.75, activation: 'relu' };
    const x = { shape: [2, 1], values: [0, 4] };
    const inputs = { x, residual: x, gamma: vector(3), beta: vector(1), ...statistics };
    assertClose(run({ kernel: 'BatchNormApply', inputs, attrs })[0]!, [0, 8], 1e-6);
    const moving = { movingMean: vector(6), movingVariance: vector(7), ...statistics };
    assert.deepEqual(run({ kernel: 'BatchNormMovingAverages', inputs: moving, attrs }), [[5], [6]]);
  });
});
