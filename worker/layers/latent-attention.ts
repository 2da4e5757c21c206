import * as tf from '@tensorflow/tfjs-core';
import type { Shape } from '@tensorflow/tfjs-layers';
import { CausalAttention } from './causal-attention.ts';

/**
 * Multi-head latent attention (MLA). The layer expands its inputs to ordinary attention heads, so that it can use the
 * fused attention kernel and the KV cache.
 */
export class LatentAttention extends CausalAttention {
  static override readonly className = 'LatentAttention';

  override computeOutputShape(shapes: Shape | Shape[]): Shape {
    const [q = [], kv = [], sharedKey = []] = shapes as Shape[];
    const ownKeyDim = q[3]! - sharedKey[2]!;
    const valueDim = kv[3]! - ownKeyDim;
    const { rotary } = this.options;
    if (rotary && ('theta' in rotary || 2 * rotary.frequencies.length > sharedKey[2]!))
      throw new TypeError(`${this.name} rotates only the shared key; give rotary one frequency for each of its pairs`);
    const areHeads = q.length === 4 && kv.length === 4 && q[2] === kv[2] && sharedKey.length === 3;
    if (areHeads && ownKeyDim > 0 && valueDim > 0) return [q[0]!, q[1]!, q[2]! * valueDim];
    const expected = 'q and kv of [batchSize, length, heads, features], and a key of [batchSize, length, features]';
    throw new TypeError(`${this.name} takes ${expected}, not ${JSON.stringify(shapes)}`);
  }

  protected override forward(inputs: [tf.Tensor, ...tf.Tensor[]], training: boolean): tf.Tensor {
    const [q, kv, sharedKey, ...positions] = inputs as [tf.Tensor4D, tf.Tensor4D, tf.Tensor3D];
    const [batchSize, length, heads, queryDim] = q.shape;
    const ownKeyDim = queryDim - sharedKey.shape[2];
    const valueDim = kv.shape[3] - ownKeyDim;
    const [forOwnKeys, forSharedKey] = tf.split(q, [ownKeyDim, sharedKey.shape[2]], 3);
    const [ownKeys, values] = tf.split(kv, [ownKeyDim, valueDim], 3);
    const sharedKeys = tf.tile(tf.expandDims(sharedKey, 2), [1, 1, heads, 1]);
    // Put the key that all heads share first, because rotary embeddings apply to the first features of a head. Put the
    // query features in the same order.
    const queries = tf.concat([forSharedKey!, forOwnKeys!], 3);
    const keys = tf.concat([sharedKeys, ownKeys!], 3);

    // The fused kernel needs equal head sizes for q, k and v. Pad with zeros, which do not change the attention scores.
    const headDim = Math.max(queryDim, valueDim);
    const padded = (x: tf.Tensor) => {
      const paddings = x.shape.map((size, axis): [number, number] => [0, axis === 3 ? headDim - size : 0]);
      return x.shape[3] === headDim ? x : tf.pad(x, paddings);
    };
    const y = super.forward([padded(queries), padded(keys), padded(values!), ...positions], training, queryDim);
    if (valueDim === headDim) return y;
    const outputs = tf.slice(tf.reshape(y, [batchSize, length, heads, headDim]), 0, [-1, -1, -1, valueDim]);
    return tf.reshape(outputs, [batchSize, length, -1]);
  }
}
