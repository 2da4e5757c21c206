import * as tf from '@tensorflow/tfjs-core';
import { ConfiguredLayer, type LayerOptions } from './configured-layer.ts';

export interface ScoreScalingOptions extends LayerOptions {
  /** What is added to each output, after the multiplication. */
  means: number[];
  /** What each output is multiplied by. */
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
