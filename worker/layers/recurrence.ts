import * as tf from '@tensorflow/tfjs-core';
import { decodingCache } from './decoding-cache.ts';

/*
 * The code that the gated delta rule and Mamba-2 share: a short convolution, and a decaying state for each head. The
 * convolution and the state restart at each packed document, and continue from the cache during decoding.
 */

/**
 * A depthwise convolution over the preceding tokens of the same document.
 * @param x `[batchSize, length, channels]`
 * @param kernel `[kernelSize, 1, channels]`
 */
export function causalConvolution(x: tf.Tensor, kernel: tf.Tensor, positions: tf.Tensor | undefined): tf.Tensor {
  const taps = tf.split(kernel, kernel.shape[0]).toReversed();
  const withPast = decodingCache()?.withPast(x, taps.length - 1);
  const terms = taps.map((tap, lag) => {
    if (lag === 0) return tf.mul(x, tap);
    if (withPast) return tf.mul(tf.slice(withPast, [0, taps.length - 1 - lag, 0], x.shape), tap);
    const earlier = tf.slice(padTokens(x, lag, 0), [0, 0, 0], x.shape);
    const isInDocument = positions && asFloats(tf.greaterEqual(tf.expandDims(positions, 2), tf.scalar(lag, 'int32')));
    return tf.mul(isInDocument ? tf.mul(earlier, isInDocument) : earlier, tap);
  });
  return tf.addN(terms);
}

/**
 * During decoding, sets `x` to 0 at padding tokens, so that padding does not change the recurrent state.
 * @param x `[batchSize, length, heads]`
 */
export function zeroForPadding(x: tf.Tensor): tf.Tensor {
  const cache = decodingCache();
  return cache === undefined ? x : tf.mul(x, tf.expandDims(cache.isToken, 2));
}

/**
 * A sum that stays in float32 under mixed precision, even if a term is bfloat16. States and time steps need it. A state
 * in bfloat16 would ignore a decay above 0.998, and a time step would be off by up to 1.6 %.
 */
export function addInFloat32(a: tf.Tensor, b: tf.Tensor): tf.Tensor {
  return tf.engine().runKernel<tf.Tensor>('Add', { a, b }, { isFloat32: true });
}

/**
 * The same chunk length as in the flash-linear-attention library. Longer chunks need more memory per chunk, but there
 * are fewer chunks to process.
 */
const maxChunkLength = 64;

/**
 * Cuts sequences into `count` chunks of `size` tokens, so that matmuls can update the recurrent state once per chunk.
 * Chunked tensors are `[count × batchSize, heads, size, features]`. Each new document resets the state.
 */
export class Chunks {
  /** Entry [i, j] is the decay factor from token j to token i of a chunk. The last axis has length `size`. */
  readonly decay: tf.Tensor;
  /** The decay factor from the start of the chunk to each token. The last axis has length 1. */
  readonly fromStart: tf.Tensor;
  /** The decay factor from each token to the end of the chunk. The last axis has length 1. */
  readonly toEnd: tf.Tensor;
  readonly #batchSize: number;
  readonly #length: number;
  readonly #size: number;
  readonly #count: number;

  /** @param logDecay `[batchSize, length, heads]`: the logarithm of each token's decay factor */
  constructor(logDecay: tf.Tensor, positions: tf.Tensor | undefined) {
    const [batchSize, length, heads] = logDecay.shape as [number, number, number];
    const size = Math.min(length, maxChunkLength);
    this.#batchSize = batchSize;
    this.#length = length;
    this.#size = size;
    this.#count = Math.ceil(length / size);
    const { visible, continues } = chunkMasks(size, positions && this.split(tf.expandDims(positions, 2)));

    const total = tf.cumsum(this.split(logDecay), 2);
    // Apply the mask before `exp` as well as after it, because `exp` would overflow above the diagonal.
    this.decay = tf.mul(tf.exp(tf.mul(tf.sub(total, tf.reshape(total, [-1, heads, 1, size])), visible)), visible);
    this.fromStart = continues ? tf.mul(tf.exp(total), continues) : tf.exp(total);
    this.toEnd = tf.reshape(lastRow(this.decay), total.shape);
  }

  /** Converts `[batchSize, length, heads, features]` to chunks. A 3D input is treated as having one feature. */
  split(x: tf.Tensor): tf.Tensor {
    const heads = x.shape[2]!;
    const padded = padTokens(x, 0, this.#count * this.#size - this.#length);
    const split = tf.reshape(padded, [this.#batchSize, this.#count, this.#size, heads, -1]);
    return tf.reshape(tf.transpose(split, [1, 0, 3, 2, 4]), [this.#count * this.#batchSize, heads, this.#size, -1]);
  }

  join(x: tf.Tensor): tf.Tensor {
    const inOrder = tf.transpose(tf.reshape(x, [this.#count, this.#batchSize, ...x.shape.slice(1)]), [1, 0, 3, 2, 4]);
    const padded = tf.reshape(inOrder, [this.#batchSize, this.#count * this.#size, x.shape[1]!, -1]);
    return tf.slice(padded, [0, 0, 0, 0], [-1, this.#length, -1, -1]);
  }

  /**
   * Returns the recurrent state S at the start of each chunk. The result has the same shape as `offset`. Each chunk
   * updates S to decay · S + `matrix` · S + `offset`.
   * @param offset `[count × batchSize, heads, rows, columns]`
   * @param matrix `[count × batchSize, heads, rows, rows]`. Default: 0.
   */
  statesBefore(offset: tf.Tensor, matrix?: tf.Tensor): tf.Tensor {
    const byChunk = (x: tf.Tensor) => tf.reshape(x, [this.#count, -1, ...x.shape.slice(2)]);
    const updates = mapUpdate({ decay: lastRow(this.fromStart), matrix, offset }, byChunk);
    const cache = decodingCache();
    if (cache === undefined) return tf.reshape(scan(updates, undefined), offset.shape);
    let states!: tf.Tensor;
    cache.recur(updates.offset.shape.with(0, 1), (initial) => {
      states = scan(updates, initial);
      const ofLastChunk = (x: tf.Tensor) => tf.slice(x, this.#count - 1);
      return applyUpdate(mapUpdate(updates, ofLastChunk), ofLastChunk(states));
    });
    return tf.reshape(states, offset.shape);
  }
}

export function squareMask(size: number, isSet: (row: number, column: number) => boolean): tf.Tensor {
  const values = new Float32Array(size ** 2).map((_, at) => Number(isSet(Math.floor(at / size), at % size)));
  return tf.tensor2d(values, [size, size]);
}

const asFloats = (flags: tf.Tensor) => tf.cast(flags, 'float32');

const lastRow = (x: tf.Tensor) => tf.slice(x, [0, 0, x.shape[2]! - 1, 0]);

function padTokens(x: tf.Tensor, before: number, after: number): tf.Tensor {
  const paddings = x.shape.map((_, axis): [number, number] => (axis === 1 ? [before, after] : [0, 0]));
  return before + after === 0 ? x : tf.pad(x, paddings);
}

/**
 * Returns two masks. `visible[i, j]` is 1 if token j is in the same document as token i and does not come after it.
 * `continues[i]` is 1 if the document of token i began in an earlier chunk.
 */
function chunkMasks(size: number, positions: tf.Tensor | undefined) {
  const past = squareMask(size, (row, column) => column <= row);
  if (positions === undefined) return { visible: past };
  const indices = tf.tensor1d([...Array(size).keys()], 'int32');
  const firstToken = tf.sub(tf.reshape(indices, [size, 1]), positions);
  return {
    visible: tf.mul(past, asFloats(tf.greaterEqual(indices, firstToken))),
    continues: asFloats(tf.less(firstToken, tf.scalar(0, 'int32'))),
  };
}

/**
 * Maps a state S to decay · S + matrix · S + offset. `decay` is not added to the diagonal of `matrix`, because a
 * bfloat16 matmul would round a decay of 0.999 to 1.
 */
interface Update {
  decay: tf.Tensor;
  matrix: tf.Tensor | undefined;
  offset: tf.Tensor;
}

function mapUpdate({ decay, matrix, offset }: Update, map: (x: tf.Tensor) => tf.Tensor): Update {
  return { decay: map(decay), matrix: matrix && map(matrix), offset: map(offset) };
}

function applyUpdate({ decay, matrix, offset }: Update, state: tf.Tensor): tf.Tensor {
  const decayed = tf.mul(state, decay);
  return addInFloat32(matrix ? addInFloat32(decayed, tf.matMul(matrix, state)) : decayed, offset);
}

/**
 * Returns the state before each update along the first axis. Uses a parallel prefix scan (Blelloch, 1990), which needs
 * only a few large ops. A loop would need hundreds of small ops.
 */
function scan(updates: Update, initial: tf.Tensor | undefined): tf.Tensor {
  const [count, groups, ...shape] = updates.offset.shape as [number, number, number, number];
  if (count === 1) return initial ?? tf.zeros(updates.offset.shape);
  const [first, second] = pairsOf(updates);
  const merged = {
    decay: tf.mul(first.decay, second.decay),
    matrix: first.matrix && applyUpdate({ ...second, offset: tf.mul(second.matrix!, first.decay) }, first.matrix),
    offset: applyUpdate(second, first.offset),
  };
  const beforeFirst = scan(merged, initial);
  const states = tf.reshape(tf.concat([beforeFirst, applyUpdate(first, beforeFirst)], 1), [-1, groups, ...shape]);
  return count % 2 === 0 ? states : tf.slice(states, 0, count);
}

/** Splits the updates by even and odd index. If their number is odd, first appends an update of zeros. */
function pairsOf(updates: Update): [Update, Update] {
  const halvesOf = (x: tf.Tensor) => {
    const even = x.shape[0] % 2 === 0 ? x : tf.concat([x, tf.zeros(x.shape.with(0, 1))]);
    return tf.split(tf.reshape(even, [-1, 2 * x.shape[1]!, ...x.shape.slice(2)]), 2, 1);
  };
  const decays = halvesOf(updates.decay);
  const matrices = updates.matrix && halvesOf(updates.matrix);
  const offsets = halvesOf(updates.offset);
  const half = (at: number) => ({ decay: decays[at]!, matrix: matrices?.[at], offset: offsets[at]! });
  return [half(0), half(1)];
}
