import * as tf from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable, type Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type Initializer, type LayerOptions } from './configured-layer.ts';
import { addInFloat32, Chunks, causalConvolution, zeroForPadding } from './recurrence.ts';
import { silu } from './swi-glu.ts';

export interface Mamba2Options extends LayerOptions {
  /** The number of heads. Each head has its own state and its own time step. */
  numHeads: number;
  /** Features of each head. */
  headDim: number;
  /** The number of features in Mamba's projections B and C. The state of a head has shape `[headDim, stateSize]`. */
  stateSize: number;
  /** The number of head groups, which must divide `numHeads`. The heads of a group share B and C. Default: 1. */
  numGroups?: number;
  /** The width of the causal convolution, in tokens. Default: 4. */
  kernelSize?: number;
  /** Whether the convolution has a bias. Default: true. */
  useBias?: boolean;
  /** The smallest time step. Default: 0. */
  minTimeStep?: number;
  /** The largest time step. Default: no limit. */
  maxTimeStep?: number | undefined;
  /** Initializes the convolution. Default: `tf.initializers.glorotUniform({})`. */
  kernelInitializer?: Initializer;
}

export class Mamba2 extends ConfiguredLayer<Mamba2Options> {
  static readonly className = 'Mamba2';
  private kernel!: LayerVariable;
  private bias: LayerVariable | undefined;
  private logRate!: LayerVariable;
  private stepBias!: LayerVariable;
  private skip!: LayerVariable;

  override build(shapes: Shape | Shape[]): void {
    const { numHeads, kernelSize = 4, useBias = true } = this.options;
    const { kernelInitializer = initializers.glorotUniform({}) } = this.options;
    const logUniform = (min: number, max: number) =>
      initializers.randomUniform({ minval: Math.log(min), maxval: Math.log(max) });
    this.computeOutputShape(shapes);
    const { channels } = this.sizes;
    this.kernel = this.createWeight('conv_kernel', [kernelSize, 1, channels], kernelInitializer);
    if (useBias) this.bias = this.createWeight('conv_bias', [channels]);
    // The initial ranges follow Mamba-2's reference code. A time step is softplus(dt + dt_bias), so `dt_bias` should be
    // the inverse softplus of the initial time step. For such small values, the logarithm is a close approximation.
    this.logRate = this.createWeight('a_log', [numHeads], logUniform(1, 16));
    this.stepBias = this.createWeight('dt_bias', [numHeads], logUniform(0.001, 0.1));
    this.skip = this.createWeight('d', [numHeads], initializers.ones());
    this.built = true;
  }

  override computeOutputShape(shapes: Shape | Shape[]): Shape {
    const [projected, ...others] = (Array.isArray(shapes[0]) ? shapes : [shapes]) as [Shape, ...Shape[]];
    const [batchSize, length, features] = this.sequenceShape(projected);
    const { units, channels } = this.sizes;
    const expected = units + channels + this.options.numHeads;
    if (features === expected && others.length <= 1) return [batchSize, length, units];
    throw new TypeError(`${this.name} takes ${expected} features and perhaps positions, not ${JSON.stringify(shapes)}`);
  }

  protected forward([projected, positions]: [tf.Tensor, ...tf.Tensor[]]): tf.Tensor {
    const { numHeads, numGroups = 1 } = this.options;
    const { units, groupUnits, channels } = this.sizes;
    const inHeads = (x: tf.Tensor, heads: number) => tf.reshape(x, [...x.shape.slice(0, 2), heads, -1]);
    const [gate, xBC, dt] = tf.split(projected, [units, channels, numHeads], 2) as Three;
    const convolved = causalConvolution(xBC, this.kernel.read(), positions);
    const mixed = silu(this.bias ? tf.add(convolved, this.bias.read()) : convolved);
    const [flatX, b, c] = tf.split(mixed, [units, groupUnits, groupUnits], 2) as Three;
    const x = inHeads(flatX, numHeads);

    const steps = zeroForPadding(this.timeSteps(dt));
    const chunks = new Chunks(tf.mul(steps, tf.neg(tf.exp(this.logRate.read()))), positions);
    const tokens = [tf.mul(x, tf.expandDims(steps, 3)), inHeads(b, numGroups), inHeads(c, numGroups)];
    const scanned = chunks.join(selectiveScan(chunks, tokens.map((each) => chunks.split(each)) as Three));
    const y = tf.add(scanned, tf.mul(x, tf.expandDims(this.skip.read(), 1)));
    return tf.mul(tf.reshape(y, gate.shape), silu(gate));
  }

  private timeSteps(dt: tf.Tensor): tf.Tensor {
    const { minTimeStep = 0, maxTimeStep } = this.options;
    const steps = tf.softplus(addInFloat32(dt, this.stepBias.read()));
    const raised = minTimeStep > 0 ? tf.maximum(steps, minTimeStep) : steps;
    return maxTimeStep === undefined ? raised : tf.minimum(raised, maxTimeStep);
  }

  /** Feature counts: `units` for x, `groupUnits` for each of B and C, and `channels` for x, B and C together. */
  private get sizes() {
    const { numHeads, headDim, stateSize, numGroups = 1 } = this.options;
    const units = numHeads * headDim;
    const groupUnits = numGroups * stateSize;
    return { units, groupUnits, channels: units + 2 * groupUnits };
  }
}

type Three = [tf.Tensor, tf.Tensor, tf.Tensor];

/**
 * Runs each head's recurrence S ← α S + x Bᵀ, y = S C in chunks (Dao and Gu, 2024, "Transformers are SSMs", section 6).
 * In x and y, axis 1 indexes the heads. In B and C, axis 1 indexes the groups of heads.
 */
function selectiveScan(chunks: Chunks, [x, b, c]: Three): tf.Tensor {
  const [batch, groups, size, stateSize] = b.shape as [number, number, number, number];
  const transposed = (matrices: tf.Tensor) => tf.transpose(matrices, [0, 1, 3, 2]);
  const asRow = (column: tf.Tensor) => tf.reshape(column, [batch, -1, 1, size]);
  // Stack the heads of a group into one matrix with a column per token, so that B and C need not be repeated.
  const byGroup = (matrices: tf.Tensor) => tf.reshape(matrices, [batch, groups, -1, matrices.shape[3]!]);
  const columns = transposed(x);

  const written = tf.matMul(byGroup(tf.mul(columns, asRow(chunks.toEnd))), b);
  const states = chunks.statesBefore(tf.reshape(written, columns.shape.with(3, stateSize)));
  const read = tf.reshape(tf.matMul(byGroup(states), c, false, true), columns.shape);
  const ofEarlierChunks = tf.mul(read, asRow(chunks.fromStart));

  const products = tf.reshape(tf.matMul(c, b, false, true), [batch * groups, 1, size, size]);
  const scores = tf.mul(tf.reshape(chunks.decay, [batch * groups, -1, size, size]), products);
  const ofOwnChunk = tf.matMul(columns, tf.reshape(scores, chunks.decay.shape), false, true);
  return transposed(tf.add(ofEarlierChunks, ofOwnChunk));
}
