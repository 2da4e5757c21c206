import * as tf from '@tensorflow/tfjs-core';
import type { SymbolicTensor } from '@tensorflow/tfjs-layers';

/**
 * Where the rows of a batch are, while an encoder runs on samples that hold several rows each. Each token of padding
 * counts as a row of its own. Indices count the tokens of all samples.
 */
export interface PackedRows {
  /** Int32 `[samples, length]`: the position of each token in its row. */
  positions: tf.Tensor;
  /** Int32 `[rows]`: the index of each row's first token. */
  firstTokens: tf.Tensor;
  /** The outputs of layers that are computed only for each row's first token. */
  classTokenTail: ReadonlySet<SymbolicTensor>;
}

let current: PackedRows | undefined;

/** Undefined if each sample of the running model is one row. */
export const packedRows = (): PackedRows | undefined => current;

export function withPackedRows<T>(rows: PackedRows, body: () => T): T {
  current = rows;
  try {
    return body();
  } finally {
    current = undefined;
  }
}

/** Picks tokens from `x`, which is `[samples, length, …]`. The result has the shape of `indices`, and then `…`. */
export function tokensAt(x: tf.Tensor, indices: tf.Tensor): tf.Tensor {
  const features = x.shape.slice(2);
  const picked = tf.gather(tf.reshape(x, [-1, ...features]), tf.reshape(indices, [-1]));
  return tf.reshape(picked, [...indices.shape, ...features]);
}

/** Picks each row's first token, as `[rows, 1, features]`, unless `x` has only these tokens already. */
export function classTokensOf(x: tf.Tensor, { firstTokens }: PackedRows): tf.Tensor {
  return x.shape[1] === 1 ? x : tokensAt(x, tf.expandDims(firstTokens, 1));
}

/** For each token, the index of the first token of its row. `positions` is that of {@link PackedRows}. */
export function rowStartsOf(positions: tf.Tensor): tf.Tensor {
  return tf.sub(tf.reshape(tf.range(0, positions.size, 1, 'int32'), positions.shape), positions);
}
