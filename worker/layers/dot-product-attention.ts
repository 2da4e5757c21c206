import * as tf from '@tensorflow/tfjs-core';
import type { DecodingCache } from './decoding-cache.ts';
import { withDropout } from './dropout.ts';
import { rowStartsOf } from './packed-rows.ts';
import { type Rotary, rotate } from './rotary.ts';

export interface AttentionCall {
  /** `[batchSize, queries, heads, headDim]`. */
  q: tf.Tensor4D;
  /** `[batchSize, keys, keyValueHeads, headDim]`. Consecutive query heads share a key head. */
  k: tf.Tensor4D;
  v: tf.Tensor4D;
  /** Boolean `[batchSize, keys]`, false for padding. */
  mask: tf.Tensor | undefined;
  /** Int32 `[batchSize, queries]`: each query's position in its document. Keys of other documents are hidden. */
  positions?: tf.Tensor;
  maxDocuments?: number | undefined;
  /** `[heads]`: the attention sinks. A sink is an extra, unscaled logit in the softmax, and has no value vector. */
  sinks?: tf.Tensor | undefined;
  /** Query i attends to keys 0 to i. */
  causal: boolean;
  /** With `causal`, each query attends to at most this many keys, including the key at its own position. */
  window?: number | undefined;
  scale: number;
  dropout: number;
  layerName: string;
}

/** A fused implementation of attention. It returns undefined to fall back to plain ops. */
export type FusedAttention = (call: AttentionCall) => tf.Tensor | undefined;

let fused: FusedAttention | undefined;

/** Runs `body` while all attention layers use `implementation`, including attention layers inside custom layers. */
export function withFusedAttention<T>(implementation: FusedAttention | undefined, body: () => T): T {
  const before = fused;
  fused = implementation;
  try {
    return body();
  } finally {
    fused = before;
  }
}

/** softmax(scale · q kᵀ) v, in the shape of `q` (Vaswani et al., 2017). A query with no visible key gives 0. */
export function dotProductAttention(call: AttentionCall): tf.Tensor {
  return fused?.(call) ?? plainAttention(call);
}

/**
 * Computes causal attention from a chunk of new tokens to that chunk and to the KV cache. Keys are cached without
 * rotary embedding, and each call rotates them by their index in the cache. The chunk is rotated as if it started right
 * after a full cache, whatever its true position. The result is the same, because a rotary score depends only on the
 * distance between the query and the key.
 */
export function cachedAttention(
  cache: DecodingCache,
  { q, k, v, sinks, scale, window, layerName }: Omit<AttentionCall, 'mask' | 'causal' | 'dropout'>,
  rotary: Rotary | undefined,
): tf.Tensor {
  const past = Math.min(cache.maxLength, window ?? Infinity) - 1;
  const keys = cache.withPast(k, past) as tf.Tensor4D;
  const operands = {
    q: rotary ? rotate(q, rotary, past) : q,
    k: rotary ? rotate(keys, rotary) : keys,
    v: cache.withPast(v, past) as tf.Tensor4D,
  };
  const visibility = { causal: true, positions: cache.positions, window: past + 1, mask: undefined };
  return plainAttention({ ...operands, ...visibility, sinks, scale, dropout: 0, layerName }, past);
}

/** @param past the number of cached keys before the first query */
function plainAttention(call: AttentionCall, past = 0): tf.Tensor {
  const { q, k, v, mask, sinks, scale, dropout } = call;
  const [batchSize, queries, heads, headDim] = q.shape;
  const [, keys, keyValueHeads] = k.shape;
  // Stack the query heads that share a key head into one matrix, so that keys and values need not be repeated.
  const grouped = (x: tf.Tensor) => tf.reshape(x, [batchSize * keyValueHeads, -1, x.shape.at(-1) as number]);
  const swapHeads = (x: tf.Tensor) => tf.transpose(x, [0, 2, 1, 3]);
  const factors = { a: grouped(swapHeads(tf.mul(q, scale))), b: grouped(swapHeads(k)) };
  // Decoding keeps the scores in float32, as fused attention does. bfloat16 would round a score of 40 by up to 0.125.
  const attrs = { transposeA: false, transposeB: true, ...(past > 0 && { isFloat32: true }) };
  const products = tf.engine().runKernel<tf.Tensor>('BatchMatMul', factors, attrs);
  const scores = tf.reshape(products, [batchSize, heads, queries, keys]);
  const visible = visibleKeys(call, past);
  const masked = visible ? tf.add(scores, tf.mul(tf.sub(visible, 1), 1e9)) : scores;
  const weights = sinks ? softmaxWithSinks(masked, sinks) : tf.softmax(masked);
  const mixed = tf.matMul(grouped(dropout > 0 ? withDropout(weights, dropout) : weights), grouped(swapHeads(v)));
  const y = tf.reshape(mixed, [batchSize, heads, queries, headDim]);
  return swapHeads(mask && visible ? tf.mul(y, tf.max(visible, -1, true)) : y);
}

function softmaxWithSinks(scores: tf.Tensor, sinks: tf.Tensor): tf.Tensor {
  const column = tf.add(tf.zeros(scores.shape.with(3, 1)), tf.reshape(sinks, [-1, 1, 1]));
  return tf.slice(tf.softmax(tf.concat([scores, column], 3)), [0, 0, 0, 0], scores.shape);
}

function inSameDocument(positions: tf.Tensor): tf.Tensor {
  const starts = rowStartsOf(positions);
  const length = positions.shape[1]!;
  return tf.cast(tf.equal(tf.reshape(starts, [-1, 1, length, 1]), tf.reshape(starts, [-1, 1, 1, length])), 'float32');
}

/** A mask of 1s and 0s that broadcasts to `[batchSize, heads, queries, keys]`. Undefined if all keys are visible. */
function visibleKeys({ q, k, mask, positions, causal, window }: AttentionCall, past: number): tf.Tensor | undefined {
  const unpadded = mask && tf.reshape(tf.cast(mask, 'float32'), [-1, 1, 1, k.shape[1]]);
  if (!causal) return positions ? inSameDocument(positions) : unpadded;
  const indices = (length: number, first = 0) => Int32Array.from({ length }, (_, index) => first + index);
  const queryIndices = indices(q.shape[1], past);
  const keyIndices = indices(k.shape[1]);
  const floats = (values: Int32Array) => tf.tensor1d(Float32Array.from(values));
  const earlier = tf.cast(tf.greaterEqual(tf.reshape(floats(queryIndices), [-1, 1]), floats(keyIndices)), 'float32');
  const visible = unpadded ? tf.mul(unpadded, earlier) : earlier;
  if (positions === undefined && window === undefined) return visible;
  // Compare indices as integers, since mixed precision would round large floats.
  const keys = tf.tensor1d(keyIndices, 'int32');
  const queries = past === 0 ? keys : tf.tensor1d(queryIndices, 'int32');
  const within = (distances: tf.Tensor) => {
    const firstKeys = tf.reshape(tf.sub(queries, distances), [-1, 1, q.shape[1], 1]);
    return tf.cast(tf.greaterEqual(keys, firstKeys), 'float32');
  };
  const inDocument = positions ? tf.mul(visible, within(positions)) : visible;
  return window === undefined ? inDocument : tf.mul(inDocument, within(tf.scalar(window - 1, 'int32')));
}
