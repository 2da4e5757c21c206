import * as tf from '@tensorflow/tfjs-core';
import type { Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type LayerOptions } from './configured-layer.ts';

export interface SplitOptions extends LayerOptions {
  /** The number of features of each output. The sizes must add up to the number of input features. */
  sizes: readonly number[];
}

export class Split extends ConfiguredLayer<SplitOptions> {
  static readonly className = 'Split';

  override computeOutputShape(shape: Shape | Shape[]): Shape[] {
    const { sizes } = this.options;
    const features = sizes.reduce((sum, size) => sum + size, 0);
    if (shape.at(-1) === features) return sizes.map((size) => (shape as Shape).with(shape.length - 1, size));
    throw new TypeError(`${this.name} needs one input with ${features} features, not ${JSON.stringify(shape)}`);
  }

  override computeMask(inputs: tf.Tensor | tf.Tensor[], masks?: tf.Tensor | tf.Tensor[]): tf.Tensor[] {
    return this.options.sizes.map(() => super.computeMask(inputs, masks) as tf.Tensor);
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor[] {
    return tf.split(x, [...this.options.sizes], x.rank - 1);
  }
}
