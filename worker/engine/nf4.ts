import { kernelsWith, pageBytes } from './host-kernels.ts';
import { elementsOf } from './tensor.ts';

/*
 * 4-bit NormalFloat (Dettmers et al., 2023, "QLoRA"), which takes 4.5 bits per element. The results match bitsandbytes
 * without double quantization. The scale of a block is its absolute maximum. See quantized-matrix.ts for the layout.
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

export const nf4Blocks = (shape: readonly number[]) => Math.ceil(elementsOf(shape) / nf4BlockSize);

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
  const packed = new Uint32Array(blocks * (1 + nf4WordsPerBlock));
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
