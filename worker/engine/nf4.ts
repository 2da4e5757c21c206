import { kernelsWith, pageBytes } from './host-kernels.ts';
import { elementsOf } from './tensor.ts';

/*
 * 4-bit NormalFloat (Dettmers et al., 2023, "QLoRA"). The results match bitsandbytes without double quantization. A
 * matrix is quantized in PyTorch's order, `[outputs, inputs]`, in blocks that each have their own scale. Stacked expert
 * matrices, `[experts, outputs, inputs]`, are already in that order.
 *
 * The result is a vector of 32-bit words, so checkpoints and transfers treat it like any float32 tensor. It holds the
 * absolute maximum of each block, followed by the 4-bit codes. Each word packs eight codes, lowest bits first. A word
 * of codes may look like NaN, so it must be copied as bytes and never as a number.
 */

export const nf4BlockSize = 64;
export const nf4WordsPerBlock = nf4BlockSize / 8;

/** The quantiles of the normal distribution, scaled to [−1, 1]. From appendix E of the QLoRA paper. */
export const nf4Levels = Float32Array.from([
  -1, -0.6961928009986877, -0.5250730514526367, -0.39491748809814453, -0.28444138169288635, -0.18477343022823334,
  -0.09105003625154495, 0, 0.07958029955625534, 0.16093020141124725, 0.24611230194568634, 0.33791524171829224,
  0.44070982933044434, 0.5626170039176941, 0.7229568362236023, 1,
]);
const midpoints = nf4Levels.slice(1).map((level, at) => (level + nf4Levels[at]!) / 2);

export const isStack = (shape: readonly number[]) => shape.length === 3;

export const nf4Blocks = (shape: readonly number[]) => Math.ceil(elementsOf(shape) / nf4BlockSize);

/** The shape of a quantized matrix. It takes 4.5 bits per element. */
export const nf4Shape = (shape: readonly number[]) => [nf4Blocks(shape) * (1 + nf4WordsPerBlock)];

/**
 * Supports quantizing a matrix in parts. The part from element `first` up to `end` is quantized on its own, and then
 * copied into the whole quantized matrix. Returns the two ranges to copy: the block maxima and the codes. `from` is the
 * word offset in the part, and `to` is the word offset in the whole matrix. `first` must be the start of a block.
 */
export function nf4Runs(elements: number, first: number, end: number): { from: number; to: number; length: number }[] {
  const block = first / nf4BlockSize;
  const count = nf4Blocks([end - first]);
  return [
    { from: 0, to: block, length: count },
    { from: count, to: nf4Blocks([elements]) + block * nf4WordsPerBlock, length: count * nf4WordsPerBlock },
  ];
}

/** This many blocks fit into one page of WebAssembly memory. */
const blocksPerCall = 128;

function kernelWith(table: Float32Array) {
  const kernel = kernelsWith(pageBytes);
  const { buffer } = kernel.memory;
  const floats = new Float32Array(buffer, 0, blocksPerCall * nf4BlockSize);
  const maxima = new Uint32Array(buffer, floats.byteLength, blocksPerCall);
  const codes = new Uint32Array(buffer, maxima.byteOffset + maxima.byteLength, blocksPerCall * nf4WordsPerBlock);
  const tableAt = codes.byteOffset + codes.byteLength;
  new Float32Array(buffer, tableAt).set(table);
  return { ...kernel, floats, maxima, codes, tableAt };
}

/** @param values a matrix in the order `[outputs, inputs]` */
export function quantizeNf4(values: Float32Array): Float32Array {
  const { quantize, floats, maxima, codes, tableAt } = kernelWith(midpoints);
  const blocks = nf4Blocks([values.length]);
  const packed = new Uint32Array(nf4Shape([values.length])[0]!);
  for (let first = 0; first < blocks; first += blocksPerCall) {
    const part = values.subarray(first * nf4BlockSize, (first + blocksPerCall) * nf4BlockSize);
    const count = nf4Blocks([part.length]);
    floats.fill(0, part.length).set(part);
    quantize(floats.byteOffset, count, tableAt, maxima.byteOffset, codes.byteOffset);
    packed.set(maxima.subarray(0, count), first);
    packed.set(codes.subarray(0, count * nf4WordsPerBlock), blocks + first * nf4WordsPerBlock);
  }
  return new Float32Array(packed.buffer);
}

export function dequantizeNf4(packed: Float32Array, values: Float32Array): Float32Array {
  const { dequantize, floats, maxima, codes, tableAt } = kernelWith(nf4Levels);
  const words = new Uint32Array(packed.buffer, packed.byteOffset, packed.length);
  const blocks = nf4Blocks([values.length]);
  for (let first = 0; first < blocks; first += blocksPerCall) {
    const part = values.subarray(first * nf4BlockSize, (first + blocksPerCall) * nf4BlockSize);
    const count = nf4Blocks([part.length]);
    const codesAt = blocks + first * nf4WordsPerBlock;
    maxima.set(words.subarray(first, first + count));
    codes.set(words.subarray(codesAt, codesAt + count * nf4WordsPerBlock));
    dequantize(floats.byteOffset, count, tableAt, maxima.byteOffset, codes.byteOffset);
    part.set(floats.subarray(0, part.length));
  }
  return values;
}
