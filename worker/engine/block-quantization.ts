/*
 * The format in which `communication.quantization` sends a vector of float32 values. The encoding and decoding kernels
 * are in xla/lowering/kernels/block-quantization.ts.
 *
 * The vector is padded with zeros to an even number of blocks of 64 values. Each value is rounded to a level: a two's
 * complement integer that is multiplied by the block's scale. The scale is the block's largest magnitude divided by the
 * largest level (7 or 127), rounded to bfloat16. The product of a level and a scale is exact in float32. All processors
 * therefore decode the same bits, with or without fused multiply-add. A block with NaN or infinity has a non-finite
 * scale, and so decodes to non-finite values.
 *
 * The encoding is a row of 32-bit words: the levels of all blocks, then their scales. Both are interleaved for vector
 * instructions. With w words per block, word j holds the levels j, j + w, j + 2w, … of its block, from the lowest bits.
 * With b blocks, word j of the scale section holds the scales of blocks j and j + b/2.
 */

export type QuantizedBits = 4 | 8;

export const blockElements = 64;
const scaleBytes = 2;

export function blockCount(elements: number): number {
  return 2 * Math.ceil(elements / (2 * blockElements));
}

/** The length of the encoding of `elements` values, in 32-bit words. */
export function quantizedWords(elements: number, bits: QuantizedBits): number {
  return (blockCount(elements) * blockElements * quantizedElementBytes(bits)) / 4;
}

/** The encoded size of one element, including its share of the block's scale. */
export function quantizedElementBytes(bits: QuantizedBits): number {
  return bits / 8 + scaleBytes / blockElements;
}
