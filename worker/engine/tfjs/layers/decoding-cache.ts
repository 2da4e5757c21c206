import type { Tensor } from '@tensorflow/tfjs-core';

/**
 * What a layer knows of earlier tokens while a model decodes, like `past_key_values` of transformers. The model then
 * gets one chunk of each sequence at a time, whose end may be padding.
 */
export interface DecodingCache {
  /** The most tokens of a sequence. */
  maxLength: number;
  /** Int32 `[batchSize, chunkLength]`: how many tokens precede each. */
  positions: Tensor;
  /** Float32 `[batchSize, chunkLength]`: 0 for padding, and else 1. */
  isToken: Tensor;
  /** Prepends the values of `count` earlier tokens to `[batchSize, chunkLength, …]`. They are 0 before the first. */
  withPast: (x: Tensor, count: number) => Tensor;
  /** A recurrent state, initially 0. `update` gets its value before the chunk, and returns that after it. */
  recur: (shape: number[], update: (state: Tensor) => Tensor) => void;
}

let current: DecodingCache | undefined;

/** Undefined unless a model decodes. */
export const decodingCache = (): DecodingCache | undefined => current;

export function withDecodingCache<T>(cache: DecodingCache, body: () => T): T {
  current = cache;
  try {
    return body();
  } finally {
    current = undefined;
  }
}
