import * as tf from '@tensorflow/tfjs-core';
import { LayersModel, type LayerVariable, layers, type Shape, SymbolicTensor } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type LayerOptions } from './configured-layer.ts';
import { logitsWithTokenRows, TrainableTokensEmbedding } from './trainable-tokens.ts';

export interface TiedOutputHeadOptions<Embedding = layers.Layer> extends LayerOptions {
  /** The `tf.layers.embedding` whose weights are shared. It must be upstream of this output head in the model. */
  embedding: Embedding;
  /** Whether to add a bias per token, as BERT does. Default: false. */
  useBias?: boolean;
}

/** An output head that shares the weights of an embedding layer. A saved head refers to that layer by name. */
export class TiedOutputHead extends ConfiguredLayer<TiedOutputHeadOptions<{ name: string }>> {
  static readonly className = 'TiedOutputHead';
  private embedding!: layers.Layer;
  private bias: LayerVariable | undefined;

  override apply(...[inputs, options]: Parameters<layers.Layer['apply']>): ReturnType<layers.Layer['apply']> {
    this.embedding ??= this.findEmbedding([inputs].flat()[0]);
    return super.apply(inputs, options);
  }

  override build(shape: Shape | Shape[]): void {
    const [vocabularySize, features] = this.table.shape as [number, number];
    if (shape.at(-1) !== features)
      throw new TypeError(`${this.name} needs the embedding's ${features} features, not ${JSON.stringify(shape)}`);
    if (this.options.useBias) this.bias = this.createWeight('bias', [vocabularySize]);
    this.built = true;
  }

  override computeOutputShape(shape: Shape | Shape[]): Shape {
    return [...(shape as Shape).slice(0, -1), this.table.shape[0] as number];
  }

  override getConfig(): tf.serialization.ConfigDict {
    // The key must be `name`. TensorFlow.js converts strings under other keys between camelCase and snake_case.
    return { ...super.getConfig(), embedding: { name: this.options.embedding.name } };
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    const { embedding } = this;
    const flat = tf.reshape(x, [-1, x.shape.at(-1) as number]);
    const table = this.table.read();
    const logits =
      embedding instanceof TrainableTokensEmbedding
        ? logitsWithTokenRows(flat, { table, vocabAxis: 0 }, embedding.rows.read(), embedding.tokenIds)
        : tf.matMul(flat, table, false, true);
    return tf.reshape(this.bias ? tf.add(logits, this.bias.read()) : logits, [...x.shape.slice(0, -1), -1]);
  }

  private get table(): LayerVariable {
    return this.embedding.weights.find(({ originalName }) => originalName.endsWith('/embeddings'))!;
  }

  private findEmbedding(input: unknown): layers.Layer {
    const { embedding } = this.options;
    const [found, ...others] = ancestorsOf(input).filter(({ name }) => name === embedding.name);
    if (others.length > 0)
      throw new TypeError(`${this.name}: several layers are named ${embedding.name}; give the embedding a unique name`);
    if (found === undefined || (embedding instanceof layers.Layer && found !== embedding))
      throw new TypeError(`${this.name} must follow its embedding ${embedding.name}, in the same or an outer model`);
    return found;
  }
}

function ancestorsOf(input: unknown): layers.Layer[] {
  const tensors = new Set(input instanceof SymbolicTensor ? [input] : []);
  for (const { inputs, sourceLayer } of tensors) {
    for (const tensor of [...inputs, ...(sourceLayer instanceof LayersModel ? sourceLayer.outputs : [])])
      tensors.add(tensor);
  }
  return [...new Set([...tensors].map(({ sourceLayer }) => sourceLayer))];
}
