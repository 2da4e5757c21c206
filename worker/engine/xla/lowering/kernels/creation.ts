import { elementTypes } from '../../../computation.ts';
import { nf4BlockSize, nf4Blocks, nf4Levels } from '../../../nf4.ts';
import { isStack } from '../../../quantized-matrix.ts';
import { fillUniform } from '../../../random.ts';
import { type DType, elementsOf } from '../../../tensor.ts';
import type { Builder, Tensor } from '../stablehlo/builder.ts';
import {
  add,
  and,
  binary,
  compare,
  gather,
  min,
  mul,
  range,
  reshape,
  type Shape,
  scan,
  sliceAxis,
  sum,
  transpose,
  unstack,
  xor,
} from '../stablehlo/ops.ts';
import { convert, f32 } from '../stablehlo/types.ts';
import type { Context, Inputs, Lowerings } from './lowering.ts';
import { softmax } from './softmax.ts';

type Typed = { shape: Shape; dtype?: DType };

function sequence(builder: Builder, start: number, step: number, length: number, dtype: DType = 'float32'): Tensor {
  const values = range(length).map((index) => start + index * step);
  return builder.constant(values, elementTypes[dtype], [length]);
}

function arange(
  _: unknown,
  attrs: { start: number; stop: number; step: number; dtype?: DType },
  { builder }: Context,
): Tensor {
  const { start, stop, dtype } = attrs;
  // As in TensorFlow.js, count down if `stop` is below `start` and the step has its default of 1.
  const step = stop < start && attrs.step === 1 ? -1 : attrs.step;
  return sequence(builder, start, step, Math.max(0, Math.ceil((stop - start) / step)), dtype);
}

const shiftRight = binary('shift_right_logical');

/** Unpacks NF4 weights (see nf4.ts). `shape` is `[inputs, outputs]`, or has three axes for stacked expert weights. */
function dequantizeNf4({ x }: Inputs<'x'>, { shape }: { shape: Shape }, { builder }: Context): Tensor {
  const blocks = nf4Blocks(shape);
  const wordsPerBlock = nf4BlockSize / 8;
  const words = builder.op('bitcast_convert', [x], { shape: x.shape, type: 'ui32' });
  const packed = reshape(sliceAxis(words, 0, blocks, blocks * wordsPerBlock), [blocks, wordsPerBlock, 1]);
  const codes = and(shiftRight(packed, mul(builder.iota([8], 0, 'ui32'), 4)), 15);
  const levels = gather(builder.constant([...nf4Levels], 'f32', [16]), [convert(codes, 'i32')]);
  const values = mul(levels, reshape(sliceAxis(x, 0, 0, blocks), [blocks, 1, 1]));
  const unpadded = sliceAxis(reshape(values, [blocks * nf4BlockSize]), 0, 0, elementsOf(shape));
  return isStack(shape) ? reshape(unpadded, shape) : transpose(reshape(unpadded, shape.toReversed()), [1, 0]);
}

function murmurFinalizer(word: Tensor): Tensor {
  const fold = (x: Tensor, bits: number) => xor(x, shiftRight(x, bits));
  return fold(mul(fold(mul(fold(word, 16), 0x85ebca6b), 13), 0xc2b2ae35), 16);
}

/**
 * Generates the same values as {@link fillUniform}. The random key is row `attrs.row` of `keys`, which is [n, 2]. For a
 * chunk of a larger tensor, the values begin at that tensor's element `firstRow` × `rowElements`.
 */
function randomUniform(
  { keys, firstRow }: Inputs<'keys', 'firstRow'>,
  attrs: { row: number; shape: Shape; min: number; width: number; rowElements?: number },
): Tensor {
  const { builder } = keys;
  const key = builder.op('bitcast_convert', [sliceAxis(keys, 0, attrs.row, 1)], { shape: [1, 2], type: 'ui32' });
  const inChunk = reshape(builder.iota([elementsOf(attrs.shape)], 0, 'ui32'), attrs.shape);
  const index = firstRow ? add(inChunk, mul(convert(firstRow, 'ui32'), attrs.rowElements!)) : inChunk;
  const hash = unstack(reshape(key, [2]), 0).reduce((state, word) => murmurFinalizer(xor(state, word)), index);
  return add(mul(f32(shiftRight(hash, 8)), attrs.width / 2 ** 24), attrs.min);
}

/**
 * Draws samples by inverse transform sampling. The same seed may give different samples on another backend, which is
 * also true of TensorFlow.js's own backends.
 */
function multinomial(
  { logits }: Inputs<'logits'>,
  attrs: { numSamples: number; seed: number; normalized?: boolean },
): Tensor {
  const [rows, classes] = logits.shape as [number, number];
  const fractions = new Float32Array(rows * attrs.numSamples);
  fillUniform({ key: [attrs.seed, (attrs.seed % 1) * 2 ** 32], min: 0, width: 1 }, fractions);
  const samples = logits.builder.constant([...fractions], 'f32', [rows, attrs.numSamples, 1]);
  const cumulative = scan('sum', attrs.normalized ? f32(logits) : softmax(logits), 1);
  return min(sum(compare(reshape(cumulative, [rows, 1, classes]), '<=', samples), [2]), classes - 1);
}

export const creations: Lowerings = {
  Constant: (_, { shape, dtype = 'float32', values }: Typed & { values: number[] }, { builder }) =>
    builder.constant(values.length === 1 ? (values[0] as number) : values, elementTypes[dtype], shape),
  Fill: (_, { shape, dtype = 'float32', value }: Typed & { value: number }, { builder }) =>
    builder.constant(value, elementTypes[dtype], shape),
  LinSpace: (_, { start, stop, num }: { start: number; stop: number; num: number }, { builder }) =>
    sequence(builder, start, (stop - start) / Math.max(1, num - 1), num),
  Multinomial: multinomial,
  OnesLike: ({ x }: Inputs<'x'>) => x.builder.constant(1, x.type, x.shape),
  DequantizeNf4: dequantizeNf4,
  RandomUniform: randomUniform,
  Range: arange,
  ZerosLike: ({ x }: Inputs<'x'>) => x.builder.constant(0, x.type, x.shape),
};
