import { learningRateAt } from '../../worker/compile/optimizer/learning-rate.ts';
import { type Tensor, tf, type Variable } from '../../worker/engine/tf.ts';
import { stockOptimizer } from '../../worker/graph/testing/stock-optimizer.ts';
import type { OptimizerOptions } from '../../worker/program/define.ts';

/** A weight, its gradient, and the constraint applied after each update. */
export interface Updated {
  name: string;
  variable: Variable;
  gradient: Tensor;
  constraint: { apply: (weight: Tensor) => Tensor } | null;
}

/**
 * Returns an update function built from TensorFlow.js ops and, if available, its optimizers. The function's `step` is
 * the zero-based index of the update, and `steps` their number.
 */
export function referenceOptimizer(
  settings: OptimizerOptions,
  steps: number,
): (all: readonly Updated[], step: number) => void {
  const { kind, learningRate, clip } = settings;
  // Centered RMSProp in TensorFlow.js subtracts epsilon from the variance instead of adding it.
  const isCentered = kind === 'rmsprop' && settings.centered === true;
  const stock = stockOptimizer(isCentered ? { ...settings, epsilon: -(settings.epsilon ?? 1e-7) } : settings);
  return (all, step) => {
    const rate = learningRateAt(learningRate, step, steps);
    const decay = kind === 'adamw' ? 0.01 : 0;
    const { weightDecay = decay } = settings;
    const rateOf = (name: string) => {
      if (typeof weightDecay === 'number') return weightDecay;
      const { except = [] } = weightDecay;
      if (except === 'vectors') throw new Error('the reference takes only names in weightDecay.except');
      return except.some((pattern) => name.includes(pattern.replaceAll('*', ''))) ? 0 : weightDecay.rate;
    };
    const common = norm(all.map(({ gradient }) => gradient));
    const gradients = all.map(({ name, variable, gradient }) => {
      const limited = limit(gradient, clip, common);
      return kind === 'adamw' ? limited : tf.add(limited, tf.mul(variable, rateOf(name)));
    });
    if (kind === 'adamw') {
      for (const { name, variable } of all) variable.assign(tf.mul(variable, 1 - rate * rateOf(name)));
    }
    if ('setLearningRate' in stock) (stock as { setLearningRate: (rate: number) => void }).setLearningRate(rate);
    else (stock as unknown as { learningRate: number }).learningRate = rate;
    stock.applyGradients(Object.fromEntries(all.map(({ variable }, at) => [variable.name, gradients[at]])) as never);
    for (const { variable, constraint } of all) {
      if (constraint !== null) variable.assign(constraint.apply(variable));
    }
  };
}

const norm = (tensors: readonly Tensor[]) =>
  Math.sqrt(tensors.reduce((sum, tensor) => sum + (tf.sum(tf.square(tensor)).dataSync()[0] as number), 0));

function limit(gradient: Tensor, clip: OptimizerOptions['clip'], common: number): Tensor {
  if (clip === undefined) return gradient;
  if ('value' in clip) return tf.clipByValue(gradient, -clip.value, clip.value);
  const [max, ownNorm] = 'norm' in clip ? [clip.norm, norm([gradient])] : [clip.globalNorm, common];
  return tf.mul(gradient, max / Math.max(ownNorm, max));
}
