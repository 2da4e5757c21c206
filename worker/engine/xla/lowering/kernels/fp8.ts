import { fp8MaxCode, fp8MinMaximum, fp8WordsPerRow, hasFp8Units } from '../../../fp8.ts';
import type { EpilogueAttrs } from '../../../kernel-attributes.ts';
import { inputFeaturesOf, isStack } from '../../../quantized-matrix.ts';
import { elementsOf } from '../../../tensor.ts';
import { dimensionNumbers, type Tensor } from '../stablehlo/builder.ts';
import {
  abs,
  and,
  div,
  einsum,
  max,
  mul,
  operandType,
  pad,
  precisionConfig,
  reduce,
  reshape,
  type Shape,
  sizeOf,
  sliceAxis,
  transpose,
  unary,
} from '../stablehlo/ops.ts';
import { convert, f32 } from '../stablehlo/types.ts';
import { type EpilogueInputs, epilogue } from './activation.ts';
import type { Context, Inputs, Lowerings } from './lowering.ts';

/* Kernels for frozen weights in FP8. See engine/fp8.ts. The attribute `shape` is the weight's unquantized shape. */

const e4m3 = 'f8E4M3FN';

/** A matrix whose values are `codes · scales`. `scales` has one column. */
interface ScaledRows {
  codes: Tensor;
  scales: Tensor;
}

/** Reinterprets the words from `firstWord` on as a matrix of codes. */
function codesIn(words: Tensor, firstWord: number, rows: number, columns: number): Tensor {
  const length = 4 * sizeOf(words, 0);
  const bytes = words.builder.op('bitcast_convert', [words], { shape: [...words.shape, 4], type: e4m3 });
  // Slice after the bitcast, because XLA does not fuse a slice with its reader across one.
  const padded = sliceAxis(reshape(bytes, [length]), 0, 4 * firstWord, length - 4 * firstWord);
  return sliceAxis(reshape(padded, [rows, 4 * fp8WordsPerRow(columns)]), 1, 0, columns);
}

/** Returns one row for each output channel. */
function unpack(packed: Tensor, shape: Shape): ScaledRows {
  const inputs = inputFeaturesOf(shape);
  const rows = elementsOf(shape) / inputs;
  return { codes: codesIn(packed, rows, rows, inputs), scales: reshape(sliceAxis(packed, 0, 0, rows), [rows, 1]) };
}

function dequantizeFp8({ x }: Inputs<'x'>, { shape }: { shape: Shape }): Tensor {
  const { codes, scales } = unpack(x, shape);
  const values = mul(f32(codes), scales);
  return isStack(shape) ? reshape(values, shape) : transpose(values, [1, 0]);
}

/** Returns a weight's codes as words, with one row for each input feature. */
function transposeFp8({ x }: Inputs<'x'>, { shape }: { shape: Shape }): Tensor {
  const [inputs, outputs] = shape as [number, number];
  const rowWords = fp8WordsPerRow(outputs);
  const transposed = transpose(unpack(x, shape).codes, [1, 0]);
  const padded = pad(transposed, [
    [0, 0],
    [0, 4 * rowWords - outputs],
  ]);
  const words = { shape: [inputs * rowWords], type: 'f32' } as const;
  return x.builder.op('bitcast_convert', [reshape(padded, [...words.shape, 4])], words);
}

/** The smallest normal number of E4M3. Smaller numbers are spaced like those just above it. */
const minNormalCode = 2 ** -6;
const codesPerBinade = 8;
const float32ExponentBits = 0x7f80_0000;

/**
 * Rounds to the numbers of E4M3, but keeps float32. A conversion to E4M3 and back would not do, because XLA deletes
 * such a pair where it allows excess precision.
 */
function roundInFloat32(x: Tensor): Tensor {
  const bitcast = (y: Tensor, type: 'f32' | 'ui32') => y.builder.op('bitcast_convert', [y], { shape: y.shape, type });
  const powerOfTwo = bitcast(and(bitcast(x, 'ui32'), float32ExponentBits), 'f32');
  const spacing = mul(max(powerOfTwo, minNormalCode), 1 / codesPerBinade);
  return mul(unary('round_nearest_even')(div(x, spacing)), spacing);
}

/** @param isNative whether the codes have the type E4M3, or else float32 */
function quantizeRows(x: Tensor, isNative: boolean): ScaledRows {
  const maxima = max(reduce('max', abs(x), [1]), fp8MinMaximum);
  const scales = reshape(div(maxima, fp8MaxCode), [sizeOf(x, 0), 1]);
  const scaled = div(x, scales);
  return { codes: isNative ? convert(scaled, e4m3) : roundInFloat32(scaled), scales };
}

/**
 * Multiplies two matrices of E4M3, which XLA turns into a call of cuBLASLt. With bfloat16, the default precision
 * selects cuBLASLt's fast accumulation. Its sums are too inexact for gradients, which therefore get the highest
 * precision, as in XLA's design for FP8 (openxla/xla#6168) and in torchao.
 * @param axis the axis of `b` to contract
 */
function nativeProduct(a: Tensor, b: Tensor, axis: number, isGradient: boolean, { precision }: Context): Tensor {
  const result = { shape: [sizeOf(a, 0), sizeOf(b, 1 - axis)], type: operandType(precision) };
  return a.builder.op('dot_general', [a, b], result, {
    dot_dimension_numbers: dimensionNumbers('dot', {
      lhs_contracting_dimensions: [1],
      rhs_contracting_dimensions: [axis],
    }),
    precision_config: precisionConfig(isGradient ? 'float32' : precision),
  });
}

/**
 * Multiplies the rows of `a` by the packed weight `b`, or with `transposeB` by its transpose, as the backward pass
 * does. Each row is rounded to FP8 with a scale of its own.
 * @param inputs `transposed` is the result of TransposeFp8, and replaces the codes of `b` in the backward pass
 */
function fp8MatMul(
  inputs: Inputs<'a' | 'b', 'transposed'> & EpilogueInputs,
  attrs: EpilogueAttrs & { shape: Shape; transposeB?: boolean },
  context: Context,
): Tensor {
  const { a, b, transposed } = inputs;
  const { shape, transposeB } = attrs;
  const channelScales = reshape(unpack(b, shape).scales, [1, shape[1]!]);
  const rows = f32(reshape(a, [elementsOf(a.shape.slice(0, -1)), sizeOf(a, -1)]));
  // On GPUs, XLA computes a product with a single row elementwise, which needs a wider type.
  const isNative = hasFp8Units(context.computeCapability) && sizeOf(rows, 0) > 1;
  // The backward pass sums over the output channels, so their scales must be applied before the sum.
  const tokens = quantizeRows(transposeB ? mul(rows, channelScales) : rows, isNative);
  // The weight's codes are copied out of its words. The barrier makes that copy wait for the tokens, so that it lives
  // only briefly. It also keeps XLA from merging projections of the same tokens, which would take a second copy.
  const operands = [tokens.codes, transposed ?? b];
  const [left, words] = a.builder.variadic('optimization_barrier', operands, operands) as [Tensor, Tensor];
  const codes = transposed === undefined ? unpack(words, shape).codes : codesIn(words, 0, shape[0]!, shape[1]!);
  const axis = transposeB && transposed === undefined ? 0 : 1;
  const product = isNative
    ? nativeProduct(left, codes, axis, transposeB === true, context)
    : einsum(axis === 0 ? 'mk,kn->mn' : 'mk,nk->mn', left, codes, context.precision);
  const ofTokens = mul(f32(product), tokens.scales);
  return epilogue(transposeB ? ofTokens : mul(ofTokens, channelScales), inputs, attrs);
}

export const fp8Kernels: Lowerings = {
  DequantizeFp8: dequantizeFp8,
  Fp8MatMul: fp8MatMul,
  TransposeFp8: transposeFp8,
};
