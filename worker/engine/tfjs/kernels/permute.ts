import type { HostData } from '../../tensor.ts';

/**
 * Transposes a matrix in tiles that fit in the L1 cache: `target[c][r] = source[r][c]`. `from` and `to` locate the two
 * matrices in their arrays: `at` is the first element, and `rowStride` is the distance between rows.
 */
export function transpose(
  source: HostData,
  from: { at: number; rowStride: number },
  target: HostData,
  to: { at: number; rowStride: number },
  rows: number,
  columns: number,
): void {
  const tile = 16;
  for (let columnTile = 0; columnTile < columns; columnTile += tile) {
    const lastColumn = Math.min(columnTile + tile, columns);
    for (let rowTile = 0; rowTile < rows; rowTile += tile) {
      const lastRow = Math.min(rowTile + tile, rows);
      for (let c = columnTile; c < lastColumn; c++) {
        let read = from.at + rowTile * from.rowStride + c;
        let write = to.at + c * to.rowStride + rowTile;
        for (let r = rowTile; r < lastRow; r++, read += from.rowStride, write++) {
          target[write] = source[read]!;
        }
      }
    }
  }
}

export function copyRow(source: HostData, from: number, target: HostData, to: number, length: number): void {
  for (let i = 0; i < length; i++) target[to + i] = source[from + i]!;
}
