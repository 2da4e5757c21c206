import * as tf from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable, type Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type Initializer, type LayerOptions } from './configured-layer.ts';
import { decodingCache } from './decoding-cache.ts';
import { packedRows } from './packed-rows.ts';

export interface PositionEmbeddingOptions extends LayerOptions {
  /** The number of positions, like `max_position_embeddings` in transformers. Default: the input's length. */
  maxLength?: number;
  /** Default: `tf.initializers.randomNormal({ stddev: 0.02 })`. */
  initializer?: Initializer;
}

export class PositionEmbedding extends ConfiguredLayer<PositionEmbeddingOptions> {
  static readonly className = 'PositionEmbedding';
  private embeddings!: LayerVariable;

  override build(shape: Shape | Shape[]): void {
    const [, length, features] = this.sequenceShape(shape);
    const { maxLength = length, initializer = initializers.randomNormal({ stddev: 0.02 }) } = this.options;
    if (maxLength === null) throw new TypeError(`${this.name}: the input's length is unknown; set maxLength`);
    if (maxLength < (length ?? 0))
      throw new TypeError(`${this.name}: the input has ${length} positions, but maxLength is ${maxLength}`);
    this.embeddings = this.createWeight('embeddings', [maxLength, features], initializer);
    this.built = true;
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    const table = this.embeddings.read();
    const positions = (decodingCache() ?? packedRows())?.positions;
    if (positions) return tf.add(x, tf.reshape(tf.gather(table, tf.reshape(positions, [-1])), x.shape));
    return tf.add(x, x.shape[1] === table.shape[0] ? table : tf.slice(table, [0, 0], x.shape.slice(1)));
  }
}
