import * as tf from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable, type Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type Initializer, type LayerOptions } from './configured-layer.ts';
import { addInFloat32, Chunks, causalConvolution, squareMask, zeroForPadding } from './recurrence.ts';
import { silu } from './swi-glu.ts';

export interface GatedDeltaRuleOptions extends LayerOptions {
  /** The number of query and key heads. It must divide the number of value heads. */
  numKeyHeads: number;
  /** Features of each query and key head. */
  keyHeadDim: number;
  /** The width of the causal convolution, in tokens. Default: 4. */
  kernelSize?: number;
  /** Initializes the convolution. Default: `tf.initializers.glorotUniform({})`. */
  kernelInitializer?: Initializer;
}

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
    const logDecay = tf.mul(tf.softplus(addInFloat32(a, this.stepBias.read())), tf.neg(tf.exp(this.logRate.read())));
    const chunks = new Chunks(zeroForPadding(logDecay), positions);
    const tokens = [normalized(q, keyHeadDim ** -0.5), normalized(k, 1), heads(v), zeroForPadding(tf.sigmoid(b))];
    return chunks.join(deltaRule(chunks, tokens.map((x) => chunks.split(x)) as [...Three, tf.Tensor]));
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

/**
 * Computes the gated delta rule in chunks (Yang et al., 2025, "Gated Delta Networks", section 3.3). For each head and
 * token, the state is S ← α (I − β k kᵀ) S + β k vᵀ, and the output is y = Sᵀ q. β is a scalar.
 */
function deltaRule(chunks: Chunks, [q, k, v, beta]: [...Three, tf.Tensor]): tf.Tensor {
  const { decay, fromStart, toEnd } = chunks;
  const keysAtEnd = tf.mul(k, toEnd);
  // Let S be the state before a chunk. The chunk's tokens then write the values `written + read · S` to the state.
  const inverse = unitLowerInverse(tf.mul(tf.matMul(k, k, false, true), tf.mul(decay, beta)));
  const written = tf.matMul(inverse, tf.mul(v, beta));
  const read = tf.matMul(inverse, tf.mul(k, tf.neg(tf.mul(fromStart, beta))));
  const states = chunks.statesBefore(tf.matMul(keysAtEnd, written, true), tf.matMul(keysAtEnd, read, true));

  const scores = tf.mul(tf.matMul(q, k, false, true), decay);
  const values = tf.add(written, tf.matMul(read, states));
  return tf.add(tf.matMul(tf.mul(q, fromStart), states), tf.matMul(scores, values));
}

/**
 * Inverts I + L, where L is the strictly lower triangle of `x`. It inverts diagonal blocks, and doubles their size in
 * each iteration. A power series in L would be no faster, and is unstable: its terms reach 1e17 if a token repeats.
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
