import * as tf from '@tensorflow/tfjs-core';
import type { Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type LayerOptions } from './configured-layer.ts';

export const silu = (x: tf.Tensor) => tf.mul(x, tf.sigmoid(x));

export class SwiGlu extends ConfiguredLayer<LayerOptions> {
  static readonly className = 'SwiGlu';

  override computeOutputShape(shape: Shape | Shape[]): Shape {
    const features = shape.at(-1);
    if (typeof features === 'number' && features % 2 === 0) return [...(shape as Shape).slice(0, -1), features / 2];
    throw new TypeError(`${this.name} needs one input with an even number of features, not ${JSON.stringify(shape)}`);
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    const [gate, values] = tf.split(x, 2, x.rank - 1) as [tf.Tensor, tf.Tensor];
    return tf.mul(silu(gate), values);
  }
}
