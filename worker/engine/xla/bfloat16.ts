/*
 * A bfloat16 is the upper half of a float32. Copying between typed arrays adds or drops the upper halves of integers,
 * several times faster than a loop does. Moving all bytes by two then stands in for a shift by 16 bits.
 */

const chunk = new Uint32Array(2 ** 16);
const zeros = Buffer.alloc(2 * chunk.length);

/** Rounds to the nearest bfloat16, ties to even. */
export function toBfloat16(values: Float32Array): Uint16Array {
  const halves = new Uint16Array(values.length);
  for (let first = 0; first < values.length; first += chunk.length) {
    const part = halves.subarray(first, first + chunk.length);
    const words = chunk.subarray(0, part.length);
    words.set(new Uint32Array(values.buffer, values.byteOffset + 4 * first, part.length));
    part.set(words);
    // Most pretrained weights were stored in bfloat16, so that their lower halves are zero.
    if (zeros.subarray(0, part.byteLength).equals(new Uint8Array(halves.buffer, 2 * first, part.byteLength))) {
      new Uint8Array(chunk.buffer).copyWithin(0, 2, words.byteLength);
      part.set(words);
    } else round(new Int32Array(chunk.buffer), part);
  }
  return halves;
}

function round(words: Int32Array, halves: Uint16Array): void {
  for (let i = 0, { length } = halves; i < length; i++) {
    const word = words[i]!;
    const isNan = (word & 0x7fff_ffff) > 0x7f80_0000;
    halves[i] = isNan ? 0x7fc0 : (word + 0x7fff + ((word >>> 16) & 1)) >>> 16;
  }
}

/** Returns the start of `target`. */
export function fromBfloat16(halves: Uint16Array, target = new Float32Array(halves.length)): Float32Array {
  new Uint32Array(target.buffer, target.byteOffset).set(halves);
  new Uint8Array(target.buffer, target.byteOffset, 4 * halves.length).copyWithin(2, 0).fill(0, 0, 2);
  return target.subarray(0, halves.length);
}
