import { kernelsWith } from './host-kernels.ts';
import { type Floats, floatsLike } from './tensor.ts';

/** The matrix is transposed in square tiles with this many rows and columns. */
const side = 512;
/**
 * The row stride of a tile. It is padded so that it is not a power of two. Otherwise all values of a column would
 * compete for the same CPU cache set.
 */
const pitch = side + 32;

/**
 * Transposes a matrix that has `rows` rows. If `window` is given, `values` is read as a tensor of shape `[rows, n,
 * window]`, and the result has shape `[window, n, rows]`.
 */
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
