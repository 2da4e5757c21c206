// AssemblyScript. The inner loops of nf4.ts, which describes the format.

const blockBytes: usize = 4 * 64;

/**
 * Quantizes `blocks` blocks of float32 `values` to one float32 in `maxima` and eight words in `codes` each.
 * `midpoints` are the 15 float32 numbers between the levels.
 */
export function quantize(values: usize, blocks: u32, midpoints: usize, maxima: usize, codes: usize): void {
  for (let block: u32 = 0; block < blocks; block++, values += blockBytes, maxima += 4) {
    const absmax = absoluteMaximum(values);
    store<f32>(maxima, absmax);
    const scale = f32x4.splat(absmax == 0 ? 0 : 1 / absmax);
    for (let at: usize = 0; at < blockBytes; at += 32, codes += 4) {
      const first = f32x4.mul(v128.load(values + at), scale);
      const second = f32x4.mul(v128.load(values + at, 16), scale);
      // A code counts the midpoints below its value. A comparison that holds gives −1.
      let low = i32x4.splat(0);
      let high = i32x4.splat(0);
      for (let level: usize = 0; level < 15; level++) {
        const midpoint = v128.load32_splat(midpoints + 4 * level);
        low = i32x4.sub(low, f32x4.gt(first, midpoint));
        high = i32x4.sub(high, f32x4.gt(second, midpoint));
      }
      const nibbles = i32x4.mul(v128.or(low, i32x4.shl(high, 16)), i32x4(1, 0x10, 0x100, 0x1000));
      const pairs = i64x2.extract_lane(nibbles, 0) | i64x2.extract_lane(nibbles, 1);
      store<u32>(codes, <u32>(pairs | (pairs >>> 32)));
    }
  }
}

/** The inverse of `quantize`. `levels` are the 16 float32 values of the codes. */
export function dequantize(values: usize, blocks: u32, levels: usize, maxima: usize, codes: usize): void {
  for (let block: u32 = 0; block < blocks; block++, maxima += 4) {
    const absmax = load<f32>(maxima);
    for (const end = values + blockBytes; values < end; values += 8, codes++) {
      const pair: usize = load<u8>(codes);
      store<f32>(values, absmax * load<f32>(levels + 4 * (pair & 15)));
      store<f32>(values, absmax * load<f32>(levels + 4 * (pair >>> 4)), 4);
    }
  }
}

/** Compares bit patterns, which sort like the magnitudes, with NaN above infinity. */
function absoluteMaximum(values: usize): f32 {
  let largest = i32x4.splat(0);
  for (let at: usize = 0; at < blockBytes; at += 16) largest = i32x4.max_s(largest, f32x4.abs(v128.load(values + at)));
  largest = i32x4.max_s(largest, i32x4.shuffle(largest, largest, 2, 3, 0, 1));
  return reinterpret<f32>(max(i32x4.extract_lane(largest, 0), i32x4.extract_lane(largest, 1)));
}
