// AssemblyScript. The inner loops of scaled-codes.ts. Each decodes one row, whose blocks have one scale each.

/** `table` has the value of each byte. Up to three values after the row are overwritten. */
export function decodeBytes(codes: usize, table: usize, scales: usize, values: usize, count: u32, block: u32): void {
  for (let first: u32 = 0; first < count; first += block, scales += 4) {
    const scale = v128.load32_splat(scales);
    const end = min(count, first + block);
    for (let at = first; at < end; at += 4) {
      let lanes = v128.load32_zero(table + 4 * <usize>load<u8>(codes + at));
      lanes = v128.load32_lane(table + 4 * <usize>load<u8>(codes + at, 1), lanes, 1);
      lanes = v128.load32_lane(table + 4 * <usize>load<u8>(codes + at, 2), lanes, 2);
      lanes = v128.load32_lane(table + 4 * <usize>load<u8>(codes + at, 3), lanes, 3);
      v128.store(values + 4 * at, f32x4.mul(lanes, scale));
    }
  }
}

/** `table` has the two values of each byte. `block` is a multiple of 4 that divides `count`. */
export function decodeNibbles(codes: usize, table: usize, scales: usize, values: usize, count: u32, block: u32): void {
  for (const end = values + 4 * count; values < end; scales += 4) {
    const scale = v128.load32_splat(scales);
    for (const blockEnd = values + 4 * block; values < blockEnd; values += 16, codes += 2) {
      const low = v128.load64_zero(table + 8 * <usize>load<u8>(codes));
      v128.store(values, f32x4.mul(v128.load64_lane(table + 8 * <usize>load<u8>(codes, 1), low, 1), scale));
    }
  }
}
