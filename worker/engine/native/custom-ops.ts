import type { Addon, Context, TensorId } from '../install/addon-api.ts';
import { elementsOf } from '../tensor.ts';
import { bool, flatten, ints, text, typeNumber } from './attributes.ts';

/** Custom GPU kernels that replace TensorFlow ops, with a tenth of the launch overhead. */
export type CustomOp = 'multiply' | 'elementwise' | 'columnSums' | 'maxPool' | 'crossEntropy';

/** Maps TensorFlow op names to {@link Addon.elementwise} codes (enum Elementwise in addon/device.h). */
export const elementwiseOps: Readonly<Record<string, number>> = { AddV2: 0, Mul: 1, RealDiv: 2, Floor: 3, Relu: 4 };
const unaryOps = new Set(['Floor', 'Relu']);

/** Tolerance relative to the largest element, which allows for different summation orders. */
const tolerance = 1e-2;

/** A custom kernel call and its reference computation. */
interface Trial {
  op: CustomOp;
  custom: () => TensorId;
  stock: () => TensorId;
  /** Number of elements of the result. */
  elements: number;
}

/**
 * Tests every {@link CustomOp} on this GPU, returns those that match TensorFlow and logs the rest. This guards against
 * libraries that are silently wrong on some GPUs, which has happened in past releases.
 */
export function verifyCustomOps(addon: Addon, context: Context, log: (line: string) => void): Set<CustomOp> {
  const trusted = new Set<CustomOp>();
  const distrusted = new Map<CustomOp, string>();
  const given: TensorId[] = [];
  const floats = (shape: readonly number[]) => {
    const values = Float32Array.from(
      { length: elementsOf(shape) },
      (_, at) => Math.sin(1 + given.length + 0.37 * at) + 0.5,
    );
    const tensor = addon.create(context, typeNumber.float32, shape, values);
    given.push(tensor);
    return tensor;
  };
  for (const { op, custom, stock, elements } of trials(addon, context, floats)) {
    const problem = differenceOf(addon, context, custom, stock, elements);
    if (problem === undefined) trusted.add(op);
    else distrusted.set(op, problem);
  }
  for (const tensor of given) addon.delete(context, tensor);
  for (const [op, problem] of distrusted) {
    trusted.delete(op);
    log(`native engine: custom ${op} kernel disabled on this GPU, falling back to TensorFlow: ${problem}`);
  }
  return trusted;
}

function trials(addon: Addon, context: Context, floats: (shape: readonly number[]) => TensorId): Trial[] {
  const run = (op: string, inputs: TensorId[], attributes = {}) =>
    addon.execute(
      context,
      op,
      flatten(attributes),
      inputs,
      inputs.map(() => false),
      1,
    )[0] as TensorId;
  const [rows, columns, inner] = [33, 70, 45];
  const matmuls = [false, true].flatMap((a) =>
    [false, true].map((b): Trial => {
      const [x, y] = [floats(a ? [inner, rows] : [rows, inner]), floats(b ? [columns, inner] : [inner, columns])];
      return {
        op: 'multiply',
        custom: () => addon.multiply(context, x, y, a, b),
        stock: () => run('MatMul', [x, y], { transpose_a: bool(a), transpose_b: bool(b) }),
        elements: rows * columns,
      };
    }),
  );
  const elementwise = Object.entries(elementwiseOps).flatMap(([name, op]) => {
    const x = floats([inner, 11]);
    const seconds = unaryOps.has(name) ? [0] : [floats([inner, 11]), floats([])];
    return seconds.map((y): Trial => {
      return {
        op: 'elementwise',
        custom: () => addon.elementwise(context, op, x, y),
        stock: () => run(name, y === 0 ? [x] : [x, y]),
        elements: inner * 11,
      };
    });
  });
  const sums = [
    [9, 5],
    [40_000, 6],
    [1500, 257],
  ].map((shape): Trial => {
    const x = floats(shape);
    const axes = addon.create(context, typeNumber.int32, [1], Int32Array.of(0), true);
    return {
      op: 'columnSums',
      custom: () => addon.planeSums(context, x, 1),
      stock: () => {
        const sum = run('Sum', [x, axes], { keep_dims: bool(false) });
        addon.delete(context, axes);
        return sum;
      },
      elements: shape[1] as number,
    };
  });
  return [...matmuls, ...elementwise, ...sums, ...poolings(addon, context, floats), ...losses(addon, context, floats)];
}

function poolings(addon: Addon, context: Context, floats: (shape: readonly number[]) => TensorId): Trial[] {
  return [
    { shape: [2, 9, 7, 8], window: 3, size: [4, 3] },
    { shape: [3, 8, 6, 5], window: 2, size: [4, 3] },
  ].map(({ shape, window, size }): Trial => {
    const x = floats(shape);
    const attributes = { ksize: ints([1, window, window, 1]), strides: ints([1, 2, 2, 1]), padding: text('VALID') };
    return {
      op: 'maxPool',
      custom: () => addon.maxPool(context, x, [window, window, 2, 2, 0, 0], size),
      stock: () => addon.execute(context, 'MaxPool', flatten(attributes), [x], [false], 1)[0] as TensorId,
      elements: elementsOf([shape[0] as number, ...size, shape[3] as number]),
    };
  });
}

/** The reference loss is computed on the host, because TensorFlow's op is unavailable in deterministic mode. */
function losses(addon: Addon, context: Context, floats: (shape: readonly number[]) => TensorId): Trial[] {
  const [rows, classes] = [7, 300];
  const [logits, dy] = [floats([rows, classes]), floats([])];
  const labels = Int32Array.from({ length: rows }, (_, row) => 41 * row);
  const [numbers, scale] = [new Float32Array(rows * classes), new Float32Array(1)];
  addon.read(context, logits, numbers);
  addon.read(context, dy, scale);
  let loss = 0;
  const sums = Array.from(labels, (_, row) =>
    numbers.subarray(row * classes, (row + 1) * classes).reduce((sum, each) => sum + Math.exp(each), 0),
  );
  const gradient = numbers.map((number, at) => {
    const row = Math.floor(at / classes);
    const probability = Math.exp(number) / (sums[row] as number);
    const isLabel = at % classes === labels[row];
    if (isLabel) loss -= Math.log(probability) / rows;
    return ((probability - Number(isLabel)) * scale[0]!) / rows;
  });
  const known = (values: Float32Array, shape: readonly number[]) => () =>
    addon.create(context, typeNumber.float32, shape, values);
  const withLabels = (body: (given: TensorId) => TensorId) => () => {
    const given = addon.create(context, typeNumber.int32, [rows], labels);
    try {
      return body(given);
    } finally {
      addon.delete(context, given);
    }
  };
  return [
    {
      op: 'crossEntropy',
      custom: withLabels((given) => addon.crossEntropy(context, logits, given)),
      stock: known(Float32Array.of(loss), []),
      elements: 1,
    },
    {
      op: 'crossEntropy',
      custom: withLabels((given) => addon.crossEntropyGrad(context, dy, logits, given)),
      stock: known(gradient, [rows, classes]),
      elements: rows * classes,
    },
  ];
}

/** Describes the mismatch between the two results, or returns undefined if they agree. */
function differenceOf(
  addon: Addon,
  context: Context,
  custom: () => TensorId,
  stock: () => TensorId,
  elements: number,
): string | undefined {
  const read = (tensor: TensorId) => {
    const values = new Float32Array(elements);
    addon.read(context, tensor, values);
    addon.delete(context, tensor);
    return values;
  };
  const expected = read(stock());
  let found: Float32Array;
  try {
    const output = custom();
    if (output === 0) return 'it failed to launch';
    found = read(output);
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
  const largest = expected.reduce((max, value) => Math.max(max, Math.abs(value)), 0);
  const worst = found.reduce((max, value, at) => Math.max(max, Math.abs(value - (expected[at] as number))), 0);
  return worst <= tolerance * largest ? undefined : `its results are off by ${worst} of ${largest}`;
}
