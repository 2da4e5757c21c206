import * as tf from '@tensorflow/tfjs-core';
import { ConfiguredLayer, type LayerOptions } from './configured-layer.ts';

export interface ScoreScalingOptions extends LayerOptions {
  means: number[];
  deviations: number[];
}

/**
 * Turns standardized scores into the user's unit. The gradient is divided by the deviation instead of multiplied by
 * it. A squared error in the user's unit then gives the gradients of a squared error on standardized scores.
 */
export class ScoreScaling extends ConfiguredLayer<ScoreScalingOptions> {
  static readonly className = 'ScoreScaling';

  protected forward([scores]: [tf.Tensor]): tf.Tensor {
    const { means, deviations } = this.options;
    const scale = tf.customGrad((standardized) => ({
      value: tf.add(tf.mul(standardized as tf.Tensor, deviations), means),
      gradFunc: (gradient: tf.Tensor) => tf.div(gradient, deviations),
    }));
    return scale(scores);
  }
}
