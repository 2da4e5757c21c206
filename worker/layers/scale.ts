import * as tf from '@tensorflow/tfjs-core';
import { initializers, type LayerVariable } from '@tensorflow/tfjs-layers';
import { ConfiguredLayer, type LayerOptions } from './configured-layer.ts';

export class Scale extends ConfiguredLayer<LayerOptions> {
  static readonly className = 'Scale';
  private factor!: LayerVariable;

  override build(): void {
    this.factor = this.createWeight('factor', [1], initializers.ones());
    this.built = true;
  }

  protected forward([x]: [tf.Tensor]): tf.Tensor {
    return tf.mul(x, this.factor.read());
  }
}
