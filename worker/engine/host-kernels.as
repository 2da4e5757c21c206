// AssemblyScript. The inner loops of host-kernels.ts. Counts are multiples of 8, so that no loop has a scalar tail.

export { quantizeRow } from './fp8';
export { quantize, dequantize } from './nf4';
export { decodeBytes, decodeNibbles } from './scaled-codes';
export { transposeWords, transposeHalves } from './transpose';

export function fromBfloat16(halves: usize, values: usize, count: u32): void {
  for (const end = halves + 2 * count; halves < end; halves += 8, values += 16)
    v128.store(values, i32x4.shl(v128.load16x4_u(halves), 16));
}

/** The largest of `count` halves, after each pair of them was masked with `mask`. `count` is a multiple of 16. */
export function largestMasked(halves: usize, count: u32, mask: i32): i32 {
  const masks = i32x4.splat(mask);
  let even = i32x4.splat(0);
  let odd = even;
  for (const end = halves + 2 * count; halves < end; halves += 32) {
    even = i16x8.max_u(even, v128.and(v128.load(halves), masks));
    odd = i16x8.max_u(odd, v128.and(v128.load(halves, 16), masks));
  }
  let largest = i16x8.max_u(even, odd);
  largest = i16x8.max_u(largest, i64x2.shr_u(largest, 32));
  largest = i16x8.max_u(largest, i32x4.shr_u(largest, 16));
  return max(i16x8.extract_lane_u(largest, 0), i16x8.extract_lane_u(largest, 4));
}

/** V8 builds a vector constant anew in each iteration, which takes longer than the arithmetic. This hides it. */
export let opaqueZero = 0;

@inline function constant(lane: i32): v128 {
  return i32x4.splat(lane + opaqueZero);
}

/** Writes 32 bits for each value, from MurmurHash3's finalizer. `seed` numbers the first value. */
export function randomBits(values: usize, bits: usize, count: u32, seed: i32): void {
  const goldenRatio = 0x9e37_79b1;
  const step = constant(4 * goldenRatio);
  const firstFactor = constant(0x85eb_ca6b);
  const secondFactor = constant(0xc2b2_ae35);
  let counters = i32x4.mul(i32x4.add(i32x4.splat(seed), i32x4(0, 1, 2, 3)), i32x4.splat(goldenRatio));
  for (const end = values + 4 * count; values < end; values += 16, bits += 16, counters = i32x4.add(counters, step)) {
    // The value takes part, so that each stage of a recipe gets other numbers.
    let hash = v128.xor(counters, v128.load(values));
    hash = i32x4.mul(v128.xor(hash, i32x4.shr_u(hash, 16)), firstFactor);
    hash = i32x4.mul(v128.xor(hash, i32x4.shr_u(hash, 13)), secondFactor);
    v128.store(bits, v128.xor(hash, i32x4.shr_u(hash, 16)));
  }
}

/** Rounds to nearest if `random` is 0. Otherwise it is the address of the results of `randomBits`. */
export function toBfloat16(values: usize, halves: usize, count: u32, random: usize): void {
  const magnitudeMask = constant(0x7fff_ffff);
  const infinity = constant(0x7f80_0000);
  const belowHalf = constant(0x7fff);
  const nan = constant(0x7fc0);
  // A magnitude above the largest bfloat16 has no finite neighbour.
  const largestDrawn = constant(random == 0 ? -1 : 0x7f7f_0000);
  for (let at: usize = 0; at < 4 * count; at += 16, halves += 8) {
    const words = v128.load(values + at);
    const magnitudes = v128.and(words, magnitudeMask);
    // A bfloat16 is the upper half of a float32, so rounding is a carry from the lower half.
    const toNearest = i32x4.add(belowHalf, i32x4.shr_u(i32x4.shl(words, 15), 31));
    const drawn = i32x4.shr_u(v128.load(random + at), 16);
    const addends = v128.bitselect(toNearest, drawn, i32x4.gt_s(magnitudes, largestDrawn));
    const rounded = i32x4.shr_u(i32x4.add(words, addends), 16);
    storeHalves(halves, v128.bitselect(nan, rounded, i32x4.gt_s(magnitudes, infinity)));
  }
}

/** Like `toBfloat16`. */
export function toFloat16(values: usize, halves: usize, count: u32, random: usize): void {
  const overflow = constant(reinterpret<i32>(<f32>65536));
  const largestDrawn = constant(reinterpret<i32>(<f32>(random == 0 ? -1 : 65504)));
  const uniformScale = constant(reinterpret<i32>(<f32>(2.0 ** -24)));
  // Exponents have the bias of float32. Subnormal numbers have the spacing of the smallest.
  const smallestExponent = constant(127 - 14);
  const spacingExponent = constant(2 * 127 + 10);
  const nan = constant(0x7e00);
  for (let at: usize = 0; at < 4 * count; at += 16, halves += 8) {
    const words = v128.load(values + at);
    const magnitudes = f32x4.pmin(f32x4.abs(words), overflow);
    const exponents = i32x4.max_s(i32x4.shr_u(magnitudes, 23), smallestExponent);
    const spacings = f32x4.mul(magnitudes, i32x4.shl(i32x4.sub(spacingExponent, exponents), 23));
    const below = f32x4.floor(spacings);
    const uniform = f32x4.mul(f32x4.convert_i32x4_s(i32x4.shr_u(v128.load(random + at), 8)), uniformScale);
    const drawn = v128.bitselect(f32x4.ceil(spacings), below, f32x4.lt(uniform, f32x4.sub(spacings, below)));
    const rounded = v128.bitselect(drawn, f32x4.nearest(spacings), f32x4.le(magnitudes, largestDrawn));
    // The spacings include the implicit bit, which adds one to the exponent.
    const bits = i32x4.add(i32x4.shl(i32x4.sub(exponents, smallestExponent), 10), i32x4.trunc_sat_f32x4_s(rounded));
    const signed = v128.or(bits, i32x4.shl(i32x4.shr_u(words, 31), 15));
    storeHalves(halves, v128.bitselect(signed, nan, f32x4.eq(words, words)));
  }
}

@inline function storeHalves(halves: usize, lanes: v128): void {
  v128.store64_lane(halves, i16x8.narrow_i32x4_u(lanes, lanes), 0);
}

/**
 * Adds `scale · left · right` to four rows. `left` is `[4, rank]`. The rows of `values` and of `right` are `stride`
 * bytes apart. Eight accumulators and the operands fill the 16 vector registers of x86-64.
 */
export function addLowRank(
  values: usize,
  left: usize,
  right: usize,
  rank: u32,
  columns: u32,
  stride: usize,
  scale: f32,
): void {
  const rankBytes: usize = 4 * rank;
  for (let column: usize = 0; column < 4 * columns; column += 32) {
    const zero = f32x4.splat(0);
    let low0 = zero, high0 = zero, low1 = zero, high1 = zero, low2 = zero, high2 = zero, low3 = zero, high3 = zero;
    for (let factors = left, row = right + column; factors < left + rankBytes; factors += 4, row += stride) {
      const low = v128.load(row);
      const high = v128.load(row, 16);
      let factor = v128.load32_splat(factors);
      low0 = f32x4.add(low0, f32x4.mul(factor, low));
      high0 = f32x4.add(high0, f32x4.mul(factor, high));
      factor = v128.load32_splat(factors + rankBytes);
      low1 = f32x4.add(low1, f32x4.mul(factor, low));
      high1 = f32x4.add(high1, f32x4.mul(factor, high));
      factor = v128.load32_splat(factors + 2 * rankBytes);
      low2 = f32x4.add(low2, f32x4.mul(factor, low));
      high2 = f32x4.add(high2, f32x4.mul(factor, high));
      factor = v128.load32_splat(factors + 3 * rankBytes);
      low3 = f32x4.add(low3, f32x4.mul(factor, low));
      high3 = f32x4.add(high3, f32x4.mul(factor, high));
    }
    addScaled(values + column, low0, high0, scale);
    addScaled(values + column + stride, low1, high1, scale);
    addScaled(values + column + 2 * stride, low2, high2, scale);
    addScaled(values + column + 3 * stride, low3, high3, scale);
  }
}

@inline function addScaled(values: usize, low: v128, high: v128, scale: f32): void {
  v128.store(values, f32x4.add(v128.load(values), f32x4.mul(f32x4.splat(scale), low)));
  v128.store(values, f32x4.add(v128.load(values, 16), f32x4.mul(f32x4.splat(scale), high)), 16);
}
