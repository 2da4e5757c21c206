import * as tf from '@tensorflow/tfjs-core';
import type { Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type LayerOptions } from './configured-layer.ts';
import { decodingCache } from './decoding-cache.ts';
import { cachedAttention, dotProductAttention } from './dot-product-attention.ts';
import type { MultiHeadAttentionOptions } from './multi-head-attention.ts';
import { rotate } from './rotary.ts';

export interface CausalAttentionOptions
  extends LayerOptions,
    Pick<MultiHeadAttentionOptions, 'maxDocuments' | 'slidingWindow' | 'scale' | 'rotary' | 'dropout'> {}

export class CausalAttention extends ConfiguredLayer<CausalAttentionOptions> {
  static readonly className: string = 'CausalAttention';

  override computeOutputShape(shapes: Shape | Shape[]): Shape {
    const [q, k, v] = shapes as Shape[];
    const areHeads = [q, k, v].every((shape) => shape?.length === 4 && shape[1] === q?.[1] && shape[3] === q?.[3]);
    if (areHeads && k![2] === v![2] && Number.isInteger(q![2]! / k![2]!)) return [q![0]!, q![1]!, q![2]! * q![3]!];
    const expected = '[q, k, v] of [batchSize, length, heads, headDim], where the key heads divide the query heads';
    throw new TypeError(`${this.name} takes ${expected}, not ${JSON.stringify(shapes)}`);
  }

  /** @param queryDim the size of a query head before any zero padding. The default scale is 1 / √`queryDim`. */
  protected forward(inputs: [tf.Tensor, ...tf.Tensor[]], training: boolean, queryDim = inputs[0].shape[3]!): tf.Tensor {
    const [q, k, v, positions] = inputs as [tf.Tensor4D, tf.Tensor4D, tf.Tensor4D, tf.Tensor?];
    const [batchSize, length] = q.shape;
    const { rotary, maxDocuments, slidingWindow = Infinity, scale = queryDim ** -0.5, dropout = 0 } = this.options;
    const cache = decodingCache();
    if (cache !== undefined) {
      const call = { q, k, v, scale, window: slidingWindow, layerName: this.name };
      return tf.reshape(cachedAttention(cache, call, rotary), [batchSize, length, -1]);
    }
    const y = dotProductAttention({
      q: rotary ? rotate(q, rotary, 0, positions) : q,
      k: rotary ? rotate(k, rotary, 0, positions) : k,
      v,
      mask: undefined,
      ...(positions && { positions, maxDocuments }),
      causal: true,
      window: slidingWindow < length ? slidingWindow : undefined,
      scale,
      dropout: training ? dropout : 0,
      layerName: this.name,
    });
    return tf.reshape(y, [batchSize, length, -1]);
  }
}
