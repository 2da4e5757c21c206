import * as tf from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable, type Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type Initializer, type LayerOptions } from './configured-layer.ts';
import { withDropout } from './dropout.ts';

export interface LoraOptions {
  /** PEFT's `r`. */
  rank: number;
  /** The update is scaled by `alpha / rank`. Default: `rank`. */
  alpha?: number | undefined;
  /** Dropout rate of the adapter's input. Default: 0. */
  dropout?: number | undefined;
}

/** Adds the LoRA update to the `outputs` [rows, units] of a frozen projection. `inputs` is […, features]. */
export type Adapter = (inputs: tf.Tensor, outputs: tf.Tensor, training: boolean) => tf.Tensor;

/**
 * Creates the LoRA weights (Hu et al., 2021), and initializes them as PEFT does. `lora_a` has the shape
 * [features, rank], and `lora_b` has the shape [rank, units].
 */
export function createAdapter(
  { rank, alpha = rank, dropout = 0 }: LoraOptions,
  [features, units]: readonly [number, number],
  createWeight: (name: string, shape: number[], initializer?: Initializer) => LayerVariable,
): Adapter {
  const bound = features ** -0.5;
  const a = createWeight('lora_a', [features, rank], initializers.randomUniform({ minval: -bound, maxval: bound }));
  const b = createWeight('lora_b', [rank, units]);
  return (inputs, outputs, training) => {
    const rows = tf.reshape(inputs, [-1, features]);
    const reduced = tf.matMul(training && dropout > 0 ? withDropout(rows, dropout) : rows, a.read());
    return tf.add(outputs, tf.matMul(tf.mul(reduced, alpha / rank), b.read()));
  };
}

export interface LoraDenseOptions extends LayerOptions, LoraOptions {
  /** Output features. */
  units: number;
  /** Default: true. */
  useBias?: boolean;
  /** Default: `tf.initializers.glorotUniform({})`. */
  kernelInitializer?: Initializer;
}

export class LoraDense extends ConfiguredLayer<LoraDenseOptions> {
  static readonly className = 'LoraDense';
  private kernel!: LayerVariable;
  private bias: LayerVariable | undefined;
  private adapter!: Adapter;

  override build(shape: Shape | Shape[]): void {
    const { units, useBias = true, kernelInitializer = initializers.glorotUniform({}) } = this.options;
    const features = shape.at(-1);
    if (typeof features !== 'number')
      throw new TypeError(`${this.name} needs one input of [batchSize, …, features], not ${JSON.stringify(shape)}`);
    this.kernel = this.createWeight('kernel', [features, units], kernelInitializer, { trainable: false });
    if (useBias) this.bias = this.createWeight('bias', [units], undefined, { trainable: false });
    this.adapter = createAdapter(this.options, [features, units], (...weight) => this.createWeight(...weight));
    this.built = true;
  }

  override computeOutputShape(shape: Shape | Shape[]): Shape {
    return [...(shape as Shape).slice(0, -1), this.options.units];
  }

  protected forward([x]: [tf.Tensor], training: boolean): tf.Tensor {
    const rows = tf.reshape(x, [-1, x.shape.at(-1) as number]);
    const y = tf.fused.matMul({ a: rows, b: this.kernel.read(), ...(this.bias && { bias: this.bias.read() }) });
    return tf.reshape(this.adapter(rows, y, training), [...x.shape.slice(0, -1), -1]);
  }
}

export interface LoraEmbeddingOptions extends LayerOptions {
  /** PEFT's `r`. */
  rank: number;
  /** The update is scaled by `alpha / rank`. Default: `rank`. */
  alpha?: number | undefined;
  /** The number of rows in the embedding table. */
  inputDim: number;
  /** Output features. */
  outputDim: number;
  /** Default: `tf.initializers.randomUniform({})`. */
  embeddingsInitializer?: Initializer;
}

export class LoraEmbedding extends ConfiguredLayer<LoraEmbeddingOptions> {
  static readonly className = 'LoraEmbedding';
  private table!: LayerVariable;
  private a!: LayerVariable;
  private b!: LayerVariable;

  override build(): void {
    const { inputDim, outputDim, rank, embeddingsInitializer = initializers.randomUniform({}) } = this.options;
    this.table = this.createWeight('embeddings', [inputDim, outputDim], embeddingsInitializer, { trainable: false });
    this.a = this.createWeight('lora_a', [inputDim, rank]);
    this.b = this.createWeight('lora_b', [rank, outputDim], initializers.randomNormal({ stddev: 1 }));
    this.built = true;
  }

  override computeOutputShape(shape: Shape | Shape[]): Shape {
    return [...(shape as Shape), this.options.outputDim];
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    const { rank, alpha = rank } = this.options;
    const ids = tf.reshape(x.dtype === 'int32' ? x : tf.cast(x, 'int32'), [-1]);
    const update = tf.matMul(tf.mul(tf.gather(this.a.read(), ids), alpha / rank), this.b.read());
    return tf.reshape(tf.add(tf.gather(this.table.read(), ids), update), [...x.shape, -1]);
  }
}
