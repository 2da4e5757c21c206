import { tf } from '../../engine/tf.ts';
import type { LearningRate, OptimizerOptions } from '../../program/optimizer.ts';

/**
 * TensorFlow.js's own optimizer with these settings. It keeps the learning rate of the first step. It has neither decay nor clipping, and
 * its adam takes the place of adamw and lamb.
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
    case 'lamb':
      return tf.train.adam(rate, settings.beta1, settings.beta2, settings.epsilon);
  }
}

function firstRate(rate: LearningRate): number {
  if (typeof rate === 'number') return rate;
  return typeof rate === 'function' ? rate(0) : rate.peak;
}
