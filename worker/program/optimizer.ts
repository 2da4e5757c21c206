/**
 * The learning rate of each step: a number, a function of the steps done before (from 0), or a schedule. In a schedule
 * the rate rises in a straight line to `start` over `warmUpSteps`. Then it falls to `end` (0 by default) until
 * `totalSteps` (all steps of the job by default), or is multiplied by `factor` at each of `steps`.
 */
export type LearningRate = number | ((step: number) => number) | LearningRateSchedule;

export interface LearningRateSchedule {
  start: number;
  warmUpSteps?: number;
  decay?: 'cosine' | 'linear' | { steps: readonly number[]; factor: number };
  totalSteps?: number;
  end?: number;
}

/**
 * Limits gradients before anything else is done with them: `value` each element, `norm` the norm of each weight's
 * gradient, and `globalNorm` the norm of all gradients together.
 */
export type Clip = { value: number } | { norm: number } | { globalNorm: number };

/**
 * `except` has the names of weights that do not decay, such as `dense1/bias`. In these `*` stands for any characters.
 */
export type WeightDecay = number | { rate: number; except?: readonly string[] };

interface SharedSettings {
  learningRate: LearningRate;
  clip?: Clip;
  /**
   * Pulls weights towards 0. With adamw and lamb (0.01 by default) the pull does not depend on the gradient. With the
   * others, the weight times this number is added to the gradient.
   */
  weightDecay?: WeightDecay;
  /** Number of steps whose gradients are averaged before they are exchanged and weights are updated. */
  accumulateSteps?: number;
}

/**
 * Formulas and defaults are those of TensorFlow.js's `tf.train`. Those of adamw are PyTorch's, and those of lamb are
 * from its paper (arXiv 1904.00962).
 */
export type OptimizerSettings = SharedSettings &
  (
    | { kind: 'sgd' }
    | { kind: 'momentum'; momentum: number; nesterov?: boolean }
    | { kind: 'rmsprop'; decay?: number; momentum?: number; centered?: boolean; epsilon?: number }
    | { kind: 'adagrad'; initialAccumulatorValue?: number }
    | { kind: 'adam' | 'adamw' | 'lamb'; beta1?: number; beta2?: number; epsilon?: number }
  );
