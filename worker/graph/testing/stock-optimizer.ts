import { tf } from '../../engine/tf.ts';
import type { LearningRate, OptimizerOptions } from '../../program/optimizer.ts';

/**
 * Returns the built-in TensorFlow.js optimizer that is closest to `settings`. It has a constant learning rate and no
 * weight decay or clipping. AdamW is replaced by Adam.
 */
export function stockOptimizer(settings: OptimizerOptions): InstanceType<typeof tf.Optimizer> {
  const rate = firstRate(settings.learningRate);
  switch (settings.kind) {
    case 'sgd':
      return tf.train.sgd(rate);
    case 'momentum':
      return tf.train.momentum(rate, settings.momentum, settings.nesterov);
    case 'rmsprop':
      return tf.train.rmsprop(rate, settings.decay, settings.momentum, settings.epsilon, settings.centered);
    case 'adagrad':
      return tf.train.adagrad(rate, settings.initialAccumulatorValue);
    case 'adam':
    case 'adamw':
      return tf.train.adam(rate, settings.beta1, settings.beta2, settings.epsilon);
  }
}

function firstRate(rate: LearningRate): number {
  if (typeof rate === 'number') return rate;
  return typeof rate === 'function' ? rate(0) : rate.peak;
}
