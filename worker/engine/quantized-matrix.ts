import { dequantizeFp8, fp8WordsPerRow, quantizeFp8 } from './fp8.ts';
import { dequantizeNf4, nf4BlockSize, nf4WordsPerBlock, quantizeNf4 } from './nf4.ts';
import { elementsOf } from './tensor.ts';

/*
 * How a frozen matrix is stored with `quantization`. It is quantized in PyTorch's order, `[outputs, inputs]`, in blocks
 * that each have their own scale. Stacked expert matrices, `[experts, outputs, inputs]`, are already in that order.
 *
 * The result is a vector of 32-bit words, so checkpoints and transfers treat it like any float32 tensor. It holds the
 * scale of each block, followed by the codes of each block, lowest bits first. A word of codes may look like NaN, so it
 * must be copied as bytes and never as a number.
 */

export const quantizations = ['fp8', 'nf4'] as const;
export type Quantization = (typeof quantizations)[number];

export interface QuantizedMatrix {
  format: Quantization;
  /** The shape before quantization: `[inputs, outputs]`, or `[experts, outputs, inputs]`. */
  shape: readonly number[];
}

/** The kernels that turn the words into a matrix of floats. Their attribute `shape` is that of the matrix. */
export const dequantizingKernels = { fp8: 'DequantizeFp8', nf4: 'DequantizeNf4' } as const;

export function isDequantizing({ kernel }: { kernel: string }): boolean {
  return kernel === dequantizingKernels.fp8 || kernel === dequantizingKernels.nf4;
}

export const isStack = (shape: readonly number[]): boolean => shape.length === 3;

export const inputFeaturesOf = (shape: readonly number[]): number => shape[isStack(shape) ? 2 : 0]!;

/** The number of elements that share a scale. In FP8, they are one output channel. */
export function blockSizeOf({ format, shape }: QuantizedMatrix): number {
  return format === 'nf4' ? nf4BlockSize : inputFeaturesOf(shape);
}

function codeWordsPerBlock(matrix: QuantizedMatrix): number {
  return matrix.format === 'nf4' ? nf4WordsPerBlock : fp8WordsPerRow(blockSizeOf(matrix));
}

const blocksIn = (matrix: QuantizedMatrix, elements: number): number => Math.ceil(elements / blockSizeOf(matrix));

/** The number of words that a part of a matrix takes. By default, the part is the whole matrix. */
export function packedWords(matrix: QuantizedMatrix, elements = elementsOf(matrix.shape)): number {
  return blocksIn(matrix, elements) * (1 + codeWordsPerBlock(matrix));
}

/** A range of words. `from` is its offset in a part of a matrix, and `to` is its offset in the whole matrix. */
interface Run {
  from: number;
  to: number;
  length: number;
}

/**
 * Supports quantizing a matrix in parts. The part from element `first` up to `end` is quantized on its own, and then
 * copied into the whole quantized matrix. `first` must be the start of a block.
 * @returns the two ranges to copy: the scales and the codes
 */
export function packedRuns(matrix: QuantizedMatrix, first: number, end: number): Run[] {
  const block = first / blockSizeOf(matrix);
  const count = blocksIn(matrix, end - first);
  const words = codeWordsPerBlock(matrix);
  return [
    { from: 0, to: block, length: count },
    { from: count, to: blocksIn(matrix, elementsOf(matrix.shape)) + block * words, length: count * words },
  ];
}

/** @param values a part of the matrix that starts with a block, in the order `[outputs, inputs]` */
export function quantize(matrix: QuantizedMatrix, values: Float32Array): Float32Array {
  return matrix.format === 'nf4' ? quantizeNf4(values) : quantizeFp8(values, blockSizeOf(matrix));
}

/** The inverse of {@link quantize}. Fills `values`. */
export function dequantize(matrix: QuantizedMatrix, packed: Float32Array, values: Float32Array): void {
  if (matrix.format === 'nf4') dequantizeNf4(packed, values);
  else dequantizeFp8(packed, blockSizeOf(matrix), values);
}
