// AssemblyScript. The inner loop of fp8.ts, which describes the format.

/**
 * Rounds a row of `count` float32 `values` to one byte in `codes` each. `count` is a multiple of 4.
 * @returns the row's scale
 */
export function quantizeRow(values: usize, count: u32, codes: usize, maxCode: f32, minMaximum: f32): f32 {
  const scale = max(absoluteMaximum(values, count), minMaximum) / maxCode;
  for (const end = values + 4 * count; values < end; values += 16, codes += 4) {
    const scaled = f32x4.div(v128.load(values), f32x4.splat(scale));
    const signs = i32x4.shl(i32x4.shr_u(scaled, 31), 7);
    const words = v128.or(magnitudeCodes(f32x4.abs(scaled)), signs);
    const halves = i16x8.narrow_i32x4_u(words, words);
    v128.store32_lane(codes, i8x16.narrow_i16x8_u(halves, halves), 0);
  }
  return scale;
}

/** Rounds to nearest, with ties to even. */
function magnitudeCodes(magnitudes: v128): v128 {
  // A normal number loses 20 bits of its mantissa, and the bias of its exponent changes from 127 to 7.
  const lowestKeptBit = v128.and(i32x4.shr_u(magnitudes, 20), i32x4.splat(1));
  const rounded = i32x4.add(magnitudes, i32x4.add(lowestKeptBit, i32x4.splat(0x7ffff)));
  const normal = i32x4.sub(i32x4.shr_u(rounded, 20), i32x4.splat(120 << 3));
  // The numbers below 1/64 are multiples of 1/512. Adding 2^14 rounds to one, and leaves it in the low bits.
  const subnormal = v128.and(f32x4.add(magnitudes, f32x4.splat(16384)), i32x4.splat(15));
  return v128.bitselect(subnormal, normal, f32x4.lt(magnitudes, f32x4.splat(0.015625)));
}

/** Compares bit patterns, which sort like the magnitudes, with NaN above infinity. */
function absoluteMaximum(values: usize, count: u32): f32 {
  let largest = i32x4.splat(0);
  for (const end = values + 4 * count; values < end; values += 16)
    largest = i32x4.max_s(largest, f32x4.abs(v128.load(values)));
  largest = i32x4.max_s(largest, i32x4.shuffle(largest, largest, 2, 3, 0, 1));
  return reinterpret<f32>(max(i32x4.extract_lane(largest, 0), i32x4.extract_lane(largest, 1)));
}
