import type { Tensor } from '@tensorflow/tfjs-core';

/**
 * What a layer knows about earlier tokens during decoding, like `past_key_values` in transformers. The model gets one
 * chunk of each sequence at a time, and the end of a chunk may be padding.
 */
export interface DecodingCache {
  /** The maximum length of a sequence. */
  maxLength: number;
  /** Int32 `[batchSize, chunkLength]`: the position of each token in its sequence. */
  positions: Tensor;
  /** Float32 `[batchSize, chunkLength]`: 1 for a token and 0 for padding. */
  isToken: Tensor;
  /** Prepends the values of `count` earlier tokens to `[batchSize, chunkLength, …]`. Missing tokens are zeros. */
  withPast: (x: Tensor, count: number) => Tensor;
  /** Carries a recurrent state, initially 0. `update` maps the state before the chunk to the state after it. */
  recur: (shape: number[], update: (state: Tensor) => Tensor) => void;
}

let current: DecodingCache | undefined;

/** The current cache, or undefined unless a model is decoding. */
export const decodingCache = (): DecodingCache | undefined => current;

export function withDecodingCache<T>(cache: DecodingCache, body: () => T): T {
  current = cache;
  try {
    return body();
  } finally {
    current = undefined;
  }
}
