/**
 * A deterministic sfc32 generator, seeded with a hash of the integer `seeds`. Its values are in [0, 1) and exactly
 * representable in float32.
 */
export function generator(...seeds: readonly number[]): () => number {
  let hash = 0x9e3779b9;
  const next = () => {
    hash = Math.imul(hash ^ (hash >>> 16), 0x85ebca6b);
    hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
    return (hash ^= hash >>> 16) >>> 0;
  };
  for (const seed of seeds) {
    hash ^= seed >>> 0;
    next();
    hash ^= Math.floor(seed / 2 ** 32) >>> 0;
    next();
  }
  let a = next();
  let b = next();
  let c = next();
  let counter = 1;
  const sample = () => {
    const sum = (a + b + counter) | 0;
    counter = (counter + 1) | 0;
    a = b ^ (b >>> 9);
    b = (c + (c << 3)) | 0;
    c = (((c << 21) | (c >>> 11)) + sum) | 0;
    return (sum >>> 8) / 2 ** 24;
  };
  for (let i = 0; i < 12; i++) sample();
  return sample;
}

/**
 * Counter-based uniform random numbers in [min, min + width). Each value depends only on the key and its index, so a
 * GPU can generate them in any order.
 */
export interface Uniform {
  /** Two 32-bit integers. */
  key: readonly [number, number];
  min: number;
  width: number;
}

/**
 * Fills `target` with min + width × u, where u is a 24-bit fraction. u is a hash of the element's index and the key,
 * computed with two rounds of the MurmurHash3 finalizer (Appleby, 2011).
 * @param start the index of the first value
 */
export function fillUniform({ key: [first, second], min, width }: Uniform, target: Float32Array, start = 0): void {
  for (let i = 0; i < target.length; i++) {
    target[i] = min + width * ((mixed(mixed((start + i) ^ first) ^ second) >>> 8) / 2 ** 24);
  }
}

function mixed(word: number): number {
  let hash = Math.imul(word ^ (word >>> 16), 0x85ebca6b);
  hash = Math.imul(hash ^ (hash >>> 13), 0xc2b2ae35);
  return hash ^ (hash >>> 16);
}
