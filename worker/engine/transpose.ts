import { kernelsWith } from './host-kernels.ts';
import { type Floats, floatsLike } from './tensor.ts';

/** Rows and columns of a tile. The kernel's memory holds two tiles of float32. */
const side = 512;
/** The stride of a tile's rows. With a power of two, all elements of a column would compete for one CPU cache set. */
const pitch = side + 32;

/** Transposes a matrix with `rows` rows. With a `window`, it reverses all axes of `[rows, inputs, window]`. */
export function transposeMatrix<T extends Floats>(
  values: T,
  rows: number,
  transposed = floatsLike(values, values.length),
  window = 1,
): T {
  const kernel = kernelsWith(2 * side * pitch * Float32Array.BYTES_PER_ELEMENT);
  const isBfloat16 = values instanceof Uint16Array;
  const transposeTile = isBfloat16 ? kernel.transposeHalves : kernel.transposeWords;
  const memory = isBfloat16 ? new Uint16Array(kernel.memory.buffer) : new Float32Array(kernel.memory.buffer);
  const result = memory.subarray(side * pitch);
  const columns = values.length / rows;
  for (let top = 0; top < rows; top += side) {
    const height = Math.min(side, rows - top);
    for (let left = 0; left < columns; left += side) {
      const width = Math.min(side, columns - left);
      for (let row = 0; row < height; row++) {
        const from = (top + row) * columns + left;
        memory.set(values.subarray(from, from + width), row * pitch);
      }
      transposeTile(0, height, width, pitch * memory.BYTES_PER_ELEMENT, result.byteOffset);
      for (let at = 0; at < width; at++) {
        const column = left + at;
        const newRow = (column % window) * (columns / window) + Math.floor(column / window);
        transposed.set(result.subarray(at * pitch, at * pitch + height), newRow * rows + top);
      }
    }
  }
  return transposed;
}
