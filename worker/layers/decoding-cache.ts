import type { Tensor } from '@tensorflow/tfjs-core';

/**
 * What a layer knows about earlier tokens during decoding, like `past_key_values` in transformers. The model gets one
 * chunk of each sequence at a time, and the end of a chunk may be padding.
 */
export interface DecodingCache {
  maxLength: number;
  /** Int32 `[batchSize, chunkLength]`: the position of each token in its sequence. */
  positions: Tensor;
  /** Float32 `[batchSize, chunkLength]`: 1 for a token and 0 for padding. */
  isToken: Tensor;
  /** Prepends the previous `count` tokens to `x` (`[batchSize, chunkLength, …]`). Missing tokens are zeros. */
  withPast: (x: Tensor, count: number) => Tensor;
  /** Keeps a recurrent state, initially zero. `update` gets the state before the chunk and returns the new state. */
  recur: (shape: number[], update: (state: Tensor) => Tensor) => void;
}

let current: DecodingCache | undefined;

/** Returns the cache of the model that is decoding, or undefined if no model is decoding. */
export const decodingCache = (): DecodingCache | undefined => current;

export function withDecodingCache<T>(cache: DecodingCache, body: () => T): T {
  current = cache;
  try {
    return body();
  } finally {
    current = undefined;
  }
}
