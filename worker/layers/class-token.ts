import * as tf from '@tensorflow/tfjs-core';
import type { LayerVariable, Shape } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type LayerOptions } from './configured-layer.ts';
import { classTokensOf, packedRows } from './packed-rows.ts';

export class ClassToken extends ConfiguredLayer<LayerOptions> {
  static readonly className = 'ClassToken';
  private token!: LayerVariable;

  override build(shape: Shape | Shape[]): void {
    this.token = this.createWeight('token', [1, 1, this.sequenceShape(shape)[2]]);
    this.built = true;
  }

  override computeOutputShape(shape: Shape | Shape[]): Shape {
    const [batchSize, length, features] = this.sequenceShape(shape);
    return [batchSize, length === null ? null : length + 1, features];
  }

  override computeMask(inputs: tf.Tensor | tf.Tensor[], masks?: tf.Tensor | tf.Tensor[]): tf.Tensor {
    const mask = super.computeMask(inputs, masks) as tf.Tensor;
    return mask && tf.tidy(() => tf.concat([tf.ones([mask.shape[0], 1], 'bool'), mask], 1));
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    return tf.concat([tf.tile(this.token.read(), [x.shape[0], 1, 1]), x], 1);
  }
}

export class ClassTokenPooling extends ConfiguredLayer<LayerOptions> {
  static readonly className = 'ClassTokenPooling';

  override computeOutputShape(shape: Shape | Shape[]): Shape {
    const [batchSize, , features] = this.sequenceShape(shape);
    return [batchSize, features];
  }

  override computeMask(): tf.Tensor {
    return null as never;
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    const packed = packedRows();
    if (packed) return tf.squeeze(classTokensOf(x, packed), [1]);
    const [batchSize, , features] = x.shape as [number, number, number];
    return tf.reshape(tf.slice(x, [0, 0, 0], [batchSize, 1, features]), [batchSize, features]);
  }
}
