import * as tf from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable, type Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type Initializer, type LayerOptions } from './configured-layer.ts';
import { decodingCache } from './decoding-cache.ts';
import { silu } from './swi-glu.ts';

export interface GatedDeltaRuleOptions extends LayerOptions {
  /** Heads of the queries and keys. It must divide the number of value heads. */
  numKeyHeads: number;
  /** Features of each query and key head. */
  keyHeadDim: number;
  /** Tokens that the causal convolution reads. Default: 4. */
  kernelSize?: number;
  /** For the convolution. Default: `tf.initializers.glorotUniform({})`. */
  kernelInitializer?: Initializer;
}

/** As in flash-linear-attention. Memory grows with the chunk's length and with the number of chunks. */
const maxChunkLength = 64;

export class GatedDeltaRule extends ConfiguredLayer<GatedDeltaRuleOptions> {
  static readonly className = 'GatedDeltaRule';
  private kernel!: LayerVariable;
  private logRate!: LayerVariable;
  private stepBias!: LayerVariable;

  override build(shapes: Shape | Shape[]): void {
    const { kernelSize = 4, kernelInitializer = initializers.glorotUniform({}) } = this.options;
    const { channels, heads } = this.parseShapes(shapes);
    this.kernel = this.createWeight('conv_kernel', [kernelSize, 1, channels], kernelInitializer);
    this.logRate = this.createWeight('a_log', [heads], initializers.randomUniform({ minval: 0, maxval: Math.log(16) }));
    this.stepBias = this.createWeight('dt_bias', [heads], initializers.ones());
    this.built = true;
  }

  override computeOutputShape(shapes: Shape | Shape[]): Shape {
    const { rows, heads, valueHeadDim } = this.parseShapes(shapes);
    return [...rows, heads, valueHeadDim];
  }

  protected forward(inputs: tf.Tensor[]): tf.Tensor {
    const [qkv, b, a, positions] = inputs as [tf.Tensor, tf.Tensor, tf.Tensor, tf.Tensor?];
    const { numKeyHeads, keyHeadDim } = this.options;
    const keyUnits = numKeyHeads * keyHeadDim;
    const mixed = silu(causalConvolution(qkv, this.kernel.read(), positions));
    const [q, k, v] = tf.split(mixed, [keyUnits, keyUnits, qkv.shape[2]! - 2 * keyUnits], 2) as Three;
    const heads = (x: tf.Tensor) => tf.reshape(x, [...b.shape, -1]);
    const normalized = (x: tf.Tensor, scale: number) => {
      const rows = tf.reshape(x, [-1, 1, keyHeadDim]);
      const factor = tf.mul(tf.rsqrt(tf.add(tf.sum(tf.square(rows), -1, true), 1e-6)), scale);
      return heads(tf.tile(tf.mul(rows, factor), [1, b.shape[2]! / numKeyHeads, 1]));
    };
    const logDecay = tf.mul(tf.softplus(tf.add(a, this.stepBias.read())), tf.neg(tf.exp(this.logRate.read())));
    const tokens = [normalized(q, keyHeadDim ** -0.5), normalized(k, 1), ...[v, tf.sigmoid(b), logDecay].map(heads)];
    const cache = decodingCache();
    if (cache === undefined) return chunkedDeltaRule(tokens, positions).y;
    // Padding has β = 0 and α = 1, which leave the state as it is.
    const masked = tokens.map((x, at) =>
      at < 3 ? x : tf.mul(x, tf.reshape(cache.isToken, [...b.shape.slice(0, 2), 1, 1])),
    );
    let y!: tf.Tensor;
    cache.recur([1, b.shape[0] * b.shape[2]!, keyHeadDim, tokens[2]!.shape[3]!], (state) => {
      const result = chunkedDeltaRule(masked, undefined, state);
      y = result.y;
      return result.finalState();
    });
    return y;
  }

  private parseShapes(shapes: Shape | Shape[]) {
    const { numKeyHeads, keyHeadDim } = this.options;
    if (!Array.isArray(shapes[0]) || shapes.length < 3 || shapes.length > 4)
      throw new TypeError(`${this.name} takes [qkv, b, a] or [qkv, b, a, positions], not ${JSON.stringify(shapes)}`);
    const [batchSize, length, channels] = this.sequenceShape(shapes[0]);
    const [, , heads] = this.sequenceShape(shapes[1] as Shape);
    const valueHeadDim = (channels - 2 * numKeyHeads * keyHeadDim) / heads;
    if (heads % numKeyHeads !== 0 || !Number.isInteger(valueHeadDim) || valueHeadDim < 1)
      throw new TypeError(`${this.name}: ${channels} features do not fit ${numKeyHeads} key and ${heads} value heads`);
    return { rows: [batchSize, length], channels, heads, valueHeadDim };
  }
}

type Three = [tf.Tensor, tf.Tensor, tf.Tensor];

const asFloats = (flags: tf.Tensor) => tf.cast(flags, 'float32');

/** A depthwise convolution over the preceding tokens of the same document. */
function causalConvolution(x: tf.Tensor, kernel: tf.Tensor, positions: tf.Tensor | undefined): tf.Tensor {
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

function padTokens(x: tf.Tensor, before: number, after: number): tf.Tensor {
  const paddings = x.shape.map((_, axis): [number, number] => (axis === 1 ? [before, after] : [0, 0]));
  return before + after === 0 ? x : tf.pad(x, paddings);
}

/**
 * For each head, S ← α (I − β k kᵀ) S + β k vᵀ and y = Sᵀ q, with S = 0 before each document. A chunk's tokens are
 * combined into one update of S (Yang et al., 2025, "Gated Delta Networks", section 3.3).
 * @param tokens q, k, v, β and log α, each `[batchSize, length, heads, features]`; the last two have one feature
 * @param initialState S before the first token, `[1, batchSize × heads, keyHeadDim, valueHeadDim]`. Default: 0.
 */
function chunkedDeltaRule(tokens: tf.Tensor[], positions: tf.Tensor | undefined, initialState?: tf.Tensor) {
  const [batchSize, length, heads] = tokens[0]!.shape as [number, number, number];
  const size = Math.min(length, maxChunkLength);
  const count = Math.ceil(length / size);
  /** Returns `[count × batchSize, heads, size, features]`. */
  const chunked = (x: tf.Tensor) => {
    const split = tf.reshape(padTokens(x, 0, count * size - length), [batchSize, count, size, ...x.shape.slice(2)]);
    return tf.reshape(tf.transpose(split, [1, 0, 3, 2, 4]), [count * batchSize, x.shape[2]!, size, -1]);
  };
  const [q, k, v, beta, logDecay] = tokens.map(chunked) as [...Three, tf.Tensor, tf.Tensor];
  const { visible, continues } = chunkMasks(size, positions && chunked(tf.reshape(positions, [-1, length, 1, 1])));

  const total = tf.cumsum(logDecay, 2);
  // The mask comes before the exponential too, which would overflow above the diagonal.
  const decay = tf.mul(tf.exp(tf.mul(tf.sub(total, tf.reshape(total, [-1, heads, 1, size])), visible)), visible);
  const fromStart = continues ? tf.mul(tf.exp(total), continues) : tf.exp(total);
  const lastRow = (x: tf.Tensor) => tf.slice(x, [0, 0, size - 1, 0]);
  const keysAtEnd = tf.mul(k, tf.reshape(lastRow(decay), total.shape));

  // Given the state S before a chunk, its tokens write the values `written + read · S`.
  const inverse = unitLowerInverse(tf.mul(tf.matMul(k, k, false, true), tf.mul(decay, beta)));
  const written = tf.matMul(inverse, tf.mul(v, beta));
  const read = tf.matMul(inverse, tf.mul(k, tf.neg(tf.mul(fromStart, beta))));
  const updates = [lastRow(fromStart), tf.matMul(keysAtEnd, read, true), tf.matMul(keysAtEnd, written, true)];
  const byChunk = updates.map((x) => tf.reshape(x, [count, -1, ...x.shape.slice(2)])) as Three;
  const before = statesBefore(byChunk, initialState);
  const states = tf.reshape(before, updates[2]!.shape);
  const finalState = () => {
    const last = byChunk.map((x) => tf.slice(x, count - 1)) as Three;
    return applyUpdate(last, tf.slice(before, count - 1), last[2]);
  };

  const scores = tf.mul(tf.matMul(q, k, false, true), decay);
  const values = tf.add(written, tf.matMul(read, states));
  const y = tf.add(tf.matMul(tf.mul(q, fromStart), states), tf.matMul(scores, values));
  const inOrder = tf.transpose(tf.reshape(y, [count, batchSize, heads, size, -1]), [1, 0, 3, 2, 4]);
  const padded = tf.reshape(inOrder, [batchSize, count * size, heads, -1]);
  return { y: tf.slice(padded, [0, 0, 0, 0], [-1, length, -1, -1]), finalState };
}

function squareMask(size: number, isSet: (row: number, column: number) => boolean): tf.Tensor {
  const values = new Float32Array(size ** 2).map((_, at) => Number(isSet(Math.floor(at / size), at % size)));
  return tf.tensor2d(values, [size, size]);
}

/** Which tokens of its chunk each token sees, and whether its document began in an earlier chunk. */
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
 * Inverts I + L, where L is the part of `x` below the diagonal, by doubling the size of the inverted diagonal blocks.
 * The power series of L takes as many matmuls, but its terms reach 1e17 if a token repeats.
 */
function unitLowerInverse(x: tf.Tensor): tf.Tensor {
  const size = x.shape.at(-1)!;
  const isLowerLeft = (block: number) => (row: number, column: number) =>
    (row & block) > 0 && Math.floor(column / block) === Math.floor(row / block) - 1;
  const lowerLeft = (block: number) => tf.mul(x, squareMask(size, isLowerLeft(block)));
  return tf.customGrad((_x, save) => {
    const identity = squareMask(size, (row, column) => row === column);
    let value = tf.sub(identity, lowerLeft(1));
    for (let block = 2; block < size; block *= 2)
      value = tf.sub(value, tf.matMul(tf.matMul(value, lowerLeft(block)), value));
    (save as tf.GradSaveFunc)([value]);
    const gradFunc = (dy: tf.Tensor, [inverse]: tf.Tensor[]) => {
      const below = squareMask(size, (row, column) => column < row);
      return tf.mul(tf.matMul(tf.matMul(inverse!, tf.neg(dy), true), inverse!, false, true), below);
    };
    return { value, gradFunc };
  })(x);
}

const applyUpdate = ([decay, matrix]: Three, x: tf.Tensor, offset: tf.Tensor) =>
  tf.addN([tf.mul(x, decay), tf.matMul(matrix, x), offset]);

/**
 * The state before each of the updates S ← decay · S + matrix · S + offset, which are listed along the first axis.
 * Merging neighbors recursively (Blelloch, 1990) takes a few large matmuls where a loop would take hundreds of small
 * ones. The decay is not added to the matrix, because bfloat16 would round 0.999 to 1.
 */
function statesBefore(updates: Three, initial: tf.Tensor | undefined): tf.Tensor {
  const [count, groups, ...shape] = updates[2].shape as [number, number, number, number];
  if (count === 1) return initial ?? tf.zeros(updates[2].shape);
  const halves = updates.map((x) => {
    const even = count % 2 === 0 ? x : tf.concat([x, tf.zeros(x.shape.with(0, 1))]);
    return tf.split(tf.reshape(even, [-1, 2 * groups, ...x.shape.slice(2)]), 2, 1);
  });
  const [first, second] = [0, 1].map((at) => halves.map((pair) => pair[at])) as [Three, Three];
  const merged: Three = [
    tf.mul(first[0], second[0]),
    applyUpdate(second, first[1], tf.mul(second[1], first[0])),
    applyUpdate(second, first[2], second[2]),
  ];
  const beforeFirst = statesBefore(merged, initial);
  const states = tf.reshape(tf.concat([beforeFirst, applyUpdate(first, beforeFirst, first[2])], 1), [
    -1,
    groups,
    ...shape,
  ]);
  return count % 2 === 0 ? states : tf.slice(states, 0, count);
}
