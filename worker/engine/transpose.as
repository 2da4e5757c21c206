// AssemblyScript. The inner loop of `transposeMatrix` in transpose.ts.

/**
 * Transposes a tile of 32-bit values in squares of 4. Rows are `pitch` bytes apart in both tiles, which must have room
 * for whole squares.
 */
export function transposeWords(source: usize, rows: usize, columns: usize, pitch: usize, target: usize): void {
  for (let row: usize = 0; row < rows; row += 4) {
    for (let column: usize = 0; column < columns; column += 4) {
      const from = source + row * pitch + 4 * column;
      const a = v128.load(from);
      const b = v128.load(from + pitch);
      const c = v128.load(from + 2 * pitch);
      const d = v128.load(from + 3 * pitch);
      storeColumns(target + column * pitch + 4 * row, pitch, a, b, c, d);
    }
  }
}

/** The same for 16-bit values, in blocks of 8 by 8. Interleaving two rows makes a word of each of their columns. */
export function transposeHalves(source: usize, rows: usize, columns: usize, pitch: usize, target: usize): void {
  for (let row: usize = 0; row < rows; row += 8) {
    for (let column: usize = 0; column < columns; column += 8) {
      const from = source + row * pitch + 2 * column;
      const a = v128.load(from);
      const b = v128.load(from + pitch);
      const c = v128.load(from + 2 * pitch);
      const d = v128.load(from + 3 * pitch);
      const e = v128.load(from + 4 * pitch);
      const f = v128.load(from + 5 * pitch);
      const g = v128.load(from + 6 * pitch);
      const h = v128.load(from + 7 * pitch);
      const to = target + column * pitch + 2 * row;
      storeColumns(to, pitch, firstPairs(a, b), firstPairs(c, d), firstPairs(e, f), firstPairs(g, h));
      storeColumns(to + 4 * pitch, pitch, lastPairs(a, b), lastPairs(c, d), lastPairs(e, f), lastPairs(g, h));
    }
  }
}

@inline
function firstPairs(a: v128, b: v128): v128 {
  return i16x8.shuffle(a, b, 0, 8, 1, 9, 2, 10, 3, 11);
}

@inline
function lastPairs(a: v128, b: v128): v128 {
  return i16x8.shuffle(a, b, 4, 12, 5, 13, 6, 14, 7, 15);
}

/** Stores the columns of four rows of four words. */
@inline
function storeColumns(to: usize, pitch: usize, a: v128, b: v128, c: v128, d: v128): void {
  const topLeft = i32x4.shuffle(a, b, 0, 4, 1, 5);
  const topRight = i32x4.shuffle(a, b, 2, 6, 3, 7);
  const bottomLeft = i32x4.shuffle(c, d, 0, 4, 1, 5);
  const bottomRight = i32x4.shuffle(c, d, 2, 6, 3, 7);
  v128.store(to, i64x2.shuffle(topLeft, bottomLeft, 0, 2));
  v128.store(to + pitch, i64x2.shuffle(topLeft, bottomLeft, 1, 3));
  v128.store(to + 2 * pitch, i64x2.shuffle(topRight, bottomRight, 0, 2));
  v128.store(to + 3 * pitch, i64x2.shuffle(topRight, bottomRight, 1, 3));
}
