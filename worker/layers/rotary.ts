import * as tf from '@tensorflow/tfjs-core';

/** The tables of sines and cosines. They never change, so tracing need not copy them. */
export const immutableData = new WeakSet<object>();

/**
 * The settings of rotary embeddings. Give either `theta` (Hugging Face's `rope_theta`) or `frequencies` (`inv_freq`, in
 * radians per position). Scaled variants, as in Llama 3, need `frequencies`. With fewer than `headDim / 2` frequencies,
 * the last features are not rotated. `scale` multiplies the rotated features.
 */
export type Rotary = ({ theta: number } | { frequencies: readonly number[]; scale?: number }) & {
  /**
   * Other frequencies for the documents of a packed sample that have fewer than `below` positions, as in LongRoPE. The
   * position ids of the padding must then stay at the last document's last position. Default: none.
   */
  short?: { frequencies: readonly number[]; below: number };
  /** If true, adjacent features form a pair, as in GLM-4. If false, the two halves are paired. Default: false. */
  interleaved?: boolean;
};

/**
 * Rotary position embedding (Su et al., 2021) of `[batchSize, length, heads, headDim]`. As in Hugging Face's
 * `rotate_half`, the first half of the rotated features is paired with the second half. With `interleaved`, the output
 * is still laid out as two halves. Queries and keys are reordered alike, so attention scores do not change.
 * @param first the position of the first token
 * @param positions the position ids of a packed sample
 */
export function rotate(x: tf.Tensor4D, rotary: Rotary, first = 0, positions?: tf.Tensor): tf.Tensor4D {
  const [, length, , headDim] = x.shape;
  const pairs = 'theta' in rotary ? headDim / 2 : rotary.frequencies.length;
  const table = (data: Float32Array) => tf.tensor(first === 0 ? data : data.slice(first * pairs), [length, 1, pairs]);
  const { short, ...usual } = rotary;
  let tables = tablesOf(usual, first + length, pairs).map(table);
  if (short !== undefined && positions !== undefined && short.below <= length) {
    const shortTables = tablesOf({ ...usual, frequencies: short.frequencies }, first + length, pairs).map(table);
    const isLong = tf.reshape(tf.cast(isInLongDocument(positions, short.below), 'float32'), [-1, length, 1, 1]);
    tables = tables.map((long, at) => tf.add(tf.mul(isLong, long), tf.mul(tf.sub(1, isLong), shortTables[at]!)));
  }
  const [cos, sin] = tables as [tf.Tensor, tf.Tensor];
  const [real, imaginary, ...rest] = (rotary.interleaved ? splitPairs : splitHalves)(x, pairs) as [
    tf.Tensor,
    tf.Tensor,
  ];
  return tf.concat<tf.Tensor4D>(
    [tf.sub(tf.mul(real, cos), tf.mul(imaginary, sin)), tf.add(tf.mul(imaginary, cos), tf.mul(real, sin)), ...rest],
    3,
  );
}

/** Whether each token's document has at least `minLength` positions, that is, has the position `minLength` − 1. */
function isInLongDocument(positions: tf.Tensor, minLength: number): tf.Tensor {
  const length = positions.shape[1]!;
  const integer = (value: number) => tf.scalar(value, 'int32');
  const starts = tf.sub(
    tf.tensor1d(
      Int32Array.from({ length }, (_, at) => at),
      'int32',
    ),
    positions,
  );
  const probed = tf.minimum(tf.add(starts, integer(minLength - 1)), integer(length - 1));
  return tf.equal(tf.gather(positions, probed, 1, 1), integer(minLength - 1));
}

/** Splits `x` into the first half of the rotated features, the second half, and any features that are not rotated. */
function splitHalves(x: tf.Tensor4D, pairs: number): tf.Tensor[] {
  const sizes = [pairs, pairs, x.shape[3] - 2 * pairs].filter((size) => size > 0);
  return tf.split(x, sizes, 3);
}

/** Splits `x` into the even rotated features, the odd rotated features, and any features that are not rotated. */
function splitPairs(x: tf.Tensor4D, pairs: number): tf.Tensor[] {
  const unrotated = x.shape[3] - 2 * pairs;
  const [rotated, ...rest] = unrotated > 0 ? tf.split(x, [2 * pairs, unrotated], 3) : [x];
  // Transpose before splitting. Without XLA, a split along a last axis of size 2 would copy each value separately.
  const halves = tf.transpose(tf.reshape(rotated!, [-1, pairs, 2]), [0, 2, 1]);
  return [...tf.split(tf.reshape(halves, x.shape.with(3, 2 * pairs)), 2, 3), ...rest];
}

/** The cosine and sine tables of the last two rotary configurations. Computing them in every layer would be slow. */
let cached: { key: string; tables: Float32Array[] }[] = [];

function tablesOf(rotary: Rotary, length: number, pairs: number): Float32Array[] {
  const key = JSON.stringify([rotary, length, pairs]);
  const known = cached.find((entry) => entry.key === key);
  if (known !== undefined) return known.tables;
  const { frequencies, scale = 1 } =
    'theta' in rotary
      ? { frequencies: Array.from({ length: pairs }, (_, pair) => rotary.theta ** (-pair / pairs)) }
      : rotary;
  const tables = cosinesAndSines(frequencies, scale, length);
  for (const table of tables) immutableData.add(table);
  cached = [...cached.slice(-1), { key, tables }];
  return tables;
}

/** Only this many positions call Math.cos and Math.sin, which would take seconds for a million positions. */
const blockPositions = 4096;

/** Later blocks rotate the first block by the angles of their own first position, in float64. */
function cosinesAndSines(frequencies: readonly number[], scale: number, length: number): Float32Array[] {
  const pairs = frequencies.length;
  const angles = new Float64Array(Math.min(length, blockPositions) * pairs).map(
    (_, at) => Math.floor(at / pairs) * frequencies[at % pairs]!,
  );
  const blockCos = angles.map(Math.cos);
  const blockSin = angles.map(Math.sin);
  const cos = new Float32Array(length * pairs);
  const sin = new Float32Array(length * pairs);
  for (let first = 0; first < length; first += blockPositions) {
    const firstCos = Float64Array.from(frequencies, (frequency) => scale * Math.cos(first * frequency));
    const firstSin = Float64Array.from(frequencies, (frequency) => scale * Math.sin(first * frequency));
    const start = first * pairs;
    const count = Math.min(blockPositions, length - first) * pairs;
    for (let row = 0; row < count; row += pairs) {
      for (let pair = 0, at = row; pair < pairs; pair++, at++) {
        cos[start + at] = firstCos[pair]! * blockCos[at]! - firstSin[pair]! * blockSin[at]!;
        sin[start + at] = firstCos[pair]! * blockSin[at]! + firstSin[pair]! * blockCos[at]!;
      }
    }
  }
  return [cos, sin];
}
