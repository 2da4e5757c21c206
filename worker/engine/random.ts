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
  let [a, b, c, counter] = [next(), next(), next(), 1];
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

/** Runs `body` with Math.random replaced by `random`. TensorFlow.js seeds unseeded ops from Math.random. */
export function withRandom<T>(random: () => number, body: () => T): T {
  const before = Math.random;
  Math.random = random;
  try {
    return body();
  } finally {
    Math.random = before;
  }
}

/** {@link withRandom} for an asynchronous `body`. */
export async function withRandomAsync<T>(random: () => number, body: () => T | Promise<T>): Promise<T> {
  const before = Math.random;
  Math.random = random;
  try {
    return await body();
  } finally {
    Math.random = before;
  }
}
