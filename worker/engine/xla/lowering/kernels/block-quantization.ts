import { blockCount, blockElements, type QuantizedBits } from '../../../block-quantization.ts';
import type { ElementType } from '../../../computation.ts';
import type { Tensor } from '../stablehlo/builder.ts';
import {
  add,
  and,
  binary,
  clamp,
  compare,
  concatenate,
  div,
  materialize,
  mul,
  or,
  pad,
  reduce,
  reshape,
  select,
  sizeOf,
  slice,
  sliceAxis,
  square,
  stack,
  sub,
  sum,
  unstack,
} from '../stablehlo/ops.ts';
import { f32 } from '../stablehlo/types.ts';
import type { Inputs, Lowerings } from './lowering.ts';

const shiftLeft = binary('shift_left');
const shiftRight = binary('shift_right_logical');
const shiftRightSigned = binary('shift_right_arithmetic');

const wordBits = 32;
const magnitudeMask = 0x7fff_ffff;
/** Adding this offset to a small float32 value leaves the nearest integer in the low bits of the sum. */
const roundingOffset = 1.5 * 2 ** 23;
/** The rounding error is measured on every 17th block. A prime stride avoids sampling the same columns repeatedly. */
const errorSampleStride = 17;

function bitcast(x: Tensor, type: ElementType): Tensor {
  return x.builder.op('bitcast_convert', [x], { shape: x.shape, type });
}

function largestLevel(bits: QuantizedBits): number {
  return 2 ** (bits - 1) - 1;
}

/** The scale of each block. The input is [rows, blocks, 64], and the result is [rows, blocks, 1]. */
function scalesOf(blocks: Tensor, bits: QuantizedBits): Tensor {
  // Compare the bits of the magnitudes as integers, so that NaN is the maximum on every platform.
  const largest = bitcast(reduce('max', and(bitcast(blocks, 'i32'), magnitudeMask), [2]), 'f32');
  const exact = div(largest, largestLevel(bits));
  // Round the scales to bfloat16 with reduce_precision. XLA would optimize away a conversion to bfloat16 and back.
  const bfloat16 = { exponent_bits: '8 : i32', mantissa_bits: '7 : i32' };
  const scales = materialize(exact.builder.op('reduce_precision', [exact], exact, bfloat16));
  return reshape(scales, [...scales.shape, 1]);
}

/** Quantizes each value to an integer of `bits` bits, which is returned in the low bits of an i32. */
function levelsOf(blocks: Tensor, scales: Tensor, bits: QuantizedBits): Tensor {
  const scaled = div(blocks, select(compare(scales, '>', 0), scales, 1));
  const limit = largestLevel(bits);
  return and(bitcast(add(clamp(scaled, -limit, limit), roundingOffset), 'i32'), 2 ** bits - 1);
}

/** Returns the sum of squared rounding errors and the sum of squared values, for a sample of the blocks. */
function roundingSums(blocks: Tensor, scales: Tensor, bits: QuantizedBits): Tensor {
  const sampleOf = (x: Tensor) =>
    slice(x, [0, 0, 0], x.shape.with(1, Math.ceil(sizeOf(x, 1) / errorSampleStride)), [1, errorSampleStride, 1]);
  const values = sampleOf(blocks);
  const sampledScales = sampleOf(scales);
  const unusedBits = wordBits - bits;
  const levels = shiftRightSigned(shiftLeft(levelsOf(values, sampledScales, bits), unusedBits), unusedBits);
  const errors = sub(mul(f32(levels), sampledScales), values);
  return stack([sum(square(errors)), sum(square(values))], 0);
}

/**
 * Quantizes `x`, which has the shape [rows, elements]. Returns two tensors: the quantized data as 32-bit words, with
 * the shape [rows, words], and the result of {@link roundingSums}.
 */
function quantize({ x }: Inputs<'x'>, { bits }: { bits: QuantizedBits }): Tensor[] {
  const [rows, elements] = x.shape as [number, number];
  const count = blockCount(elements);
  const padding = count * blockElements - elements;
  const padded = pad(f32(x), [
    [0, 0],
    [0, padding],
  ]);
  const blocks = reshape(padded, [rows, count, blockElements]);
  const scales = scalesOf(blocks, bits);

  const levelsPerWord = wordBits / bits;
  const wordsPerBlock = blockElements / levelsPerWord;
  const fields = Array.from({ length: levelsPerWord }, (_, field) => {
    const values = sliceAxis(blocks, 2, field * wordsPerBlock, wordsPerBlock);
    return shiftLeft(levelsOf(values, scales, bits), field * bits);
  });
  const levelWords = materialize(fields.reduce((word, field) => or(word, field)));
  const [lowScales, highScales] = unstack(reshape(bitcast(scales, 'i32'), [rows, 2, count / 2]), 1);
  const scaleWords = or(shiftRight(lowScales!, 16), shiftLeft(shiftRight(highScales!, 16), 16));
  const words = concatenate([reshape(levelWords, [rows, count * wordsPerBlock]), scaleWords], 1);
  return [bitcast(words, 'f32'), roundingSums(blocks, scales, bits)];
}

/** Decodes each row of `x`, [rows, words], to [rows, elements]. */
function dequantize({ x }: Inputs<'x'>, { bits, elements }: { bits: QuantizedBits; elements: number }): Tensor {
  const rows = sizeOf(x, 0);
  const count = blockCount(elements);
  const levelsPerWord = wordBits / bits;
  const wordsPerBlock = blockElements / levelsPerWord;
  const words = bitcast(x, 'i32');

  const scaleWords = sliceAxis(words, 1, count * wordsPerBlock, count / 2);
  const scaleBits = concatenate([shiftLeft(scaleWords, 16), shiftLeft(shiftRight(scaleWords, 16), 16)], 1);
  const scales = materialize(reshape(bitcast(scaleBits, 'f32'), [rows, count, 1, 1]));

  const levelWords = reshape(sliceAxis(words, 1, 0, count * wordsPerBlock), [rows, count, 1, wordsPerBlock]);
  const bitsAboveField = sub(wordBits - bits, mul(x.builder.iota([levelsPerWord, 1], 0), bits));
  const levels = shiftRightSigned(shiftLeft(levelWords, bitsAboveField), wordBits - bits);
  const values = reshape(mul(f32(levels), scales), [rows, count * blockElements]);
  return sliceAxis(values, 1, 0, elements);
}

/**
 * The quantized format is described in engine/block-quantization.ts. The quantized data is packed into 32-bit words.
 * The words are declared as f32, so that collectives can send them like any other buffer.
 */
export const blockQuantizations: Lowerings = { QuantizeBlocks: quantize, DequantizeBlocks: dequantize };
