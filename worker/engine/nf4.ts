import { elementsOf } from './tensor.ts';

/*
 * 4-bit NormalFloat (Dettmers et al., 2023, "QLoRA"), with the values of bitsandbytes without double quantization.
 * A matrix is quantized in PyTorch's order, `[outputs, inputs]`, in blocks that each have their own scale.
 *
 * The result is a vector of 32-bit words, so that it passes through checkpoints and transfers like any float32 tensor:
 * first the absolute maximum of each block, then the codes, eight to a word from its lowest bits. A word of codes may
 * read as NaN, so it must be copied as bytes and never as a number.
 */

export const nf4BlockSize = 64;

/** The quantiles of the normal distribution, scaled to [−1, 1]. From appendix E of the paper. */
export const nf4Levels = Float32Array.from([
  -1, -0.6961928009986877, -0.5250730514526367, -0.39491748809814453, -0.28444138169288635, -0.18477343022823334,
  -0.09105003625154495, 0, 0.07958029955625534, 0.16093020141124725, 0.24611230194568634, 0.33791524171829224,
  0.44070982933044434, 0.5626170039176941, 0.7229568362236023, 1,
]);
const midpoints = nf4Levels.slice(1).map((level, at) => (level + nf4Levels[at]!) / 2);

export const nf4Blocks = (shape: readonly number[]) => Math.ceil(elementsOf(shape) / nf4BlockSize);

/** The shape of a quantized matrix. It takes 4.5 bits per element. */
export const nf4Shape = (shape: readonly number[]) => [nf4Blocks(shape) * (1 + nf4BlockSize / 8)];

/** @param values `[outputs, inputs]` */
export function quantizeNf4(values: Float32Array): Float32Array {
  const blocks = nf4Blocks([values.length]);
  const packed = new Float32Array(nf4Shape([values.length])[0]!);
  const codes = new Uint32Array(packed.buffer, 4 * blocks);
  for (let block = 0; block < blocks; block++) {
    const [first, end] = [block * nf4BlockSize, Math.min(values.length, (block + 1) * nf4BlockSize)];
    let absmax = 0;
    for (let at = first; at < end; at++) absmax = Math.max(absmax, Math.abs(values[at]!));
    packed[block] = absmax;
    const scale = absmax === 0 ? 0 : Math.fround(1 / absmax);
    for (let at = first; at < end; at++) {
      const scaled = Math.fround(values[at]! * scale);
      // A binary search without branches, which would be mispredicted half of the time.
      let code = 8 * Number(scaled > midpoints[7]!);
      code += 4 * Number(scaled > midpoints[code + 3]!);
      code += 2 * Number(scaled > midpoints[code + 1]!);
      code += Number(scaled > midpoints[code]!);
      codes[at >>> 3]! |= code << (4 * (at & 7));
    }
  }
  return packed;
}

/** Returns the matrix in the order of TensorFlow.js, `[inputs, outputs]`. */
export function dequantizeNf4(packed: Float32Array, [inputs = 1, outputs = 1]: readonly number[]): Float32Array {
  const codes = new Uint32Array(packed.buffer, packed.byteOffset + 4 * nf4Blocks([inputs, outputs]));
  const values = new Float32Array(inputs * outputs);
  for (let at = 0; at < values.length; at++)
    values[at] = nf4Levels[(codes[at >>> 3]! >>> (4 * (at & 7))) & 15]! * packed[Math.floor(at / nf4BlockSize)]!;
  return transposeMatrix(values, outputs);
}

export function transposeMatrix(values: Float32Array, rows: number): Float32Array {
  const columns = values.length / rows;
  const transposed = new Float32Array(values.length);
  // A band of rows fills whole cache lines of the result.
  for (let band = 0; band < rows; band += 16) {
    const end = Math.min(rows, band + 16);
    for (let column = 0; column < columns; column++)
      for (let row = band; row < end; row++) transposed[column * rows + row] = values[row * columns + column]!;
  }
  return transposed;
}
