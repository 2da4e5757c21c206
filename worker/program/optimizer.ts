/** A constant, a schedule, or a function of the step (from 0). A negative or non-finite rate fails the job. */
export type LearningRate = number | ((step: number) => number) | LearningRateSchedule;

/** Linear warmup from 0 followed by decay, like Hugging Face's `get_cosine_schedule_with_warmup`. */
export interface LearningRateSchedule {
  /** The learning rate at the end of the warmup. If there is no warmup, this is the initial rate. */
  peak: number;
  /** The length of the warmup in steps. Default: 0. */
  warmupSteps?: number;
  /** The warmup as a fraction of `totalSteps`, rounded up. An alternative to `warmupSteps`. Default: none. */
  warmupRatio?: number;
  /**
   * How the rate falls after the warmup. With `cosine` or `linear`, it falls to `end`. `milestones` and `gamma` work as
   * in PyTorch's `MultiStepLR`. Default: no decay.
   */
  decay?: 'cosine' | 'linear' | { milestones: readonly number[]; gamma: number };
  /** The number of steps until the rate reaches `end`, including the warmup. Default: all steps of the job. */
  totalSteps?: number;
  /** The final rate. Default: 0. */
  end?: number;
}

/**
 * How to clip gradients. `value` limits each element, and `norm` limits the norm of each weight's gradient.
 * `globalNorm` limits the norm of all gradients together, like PyTorch's `clip_grad_norm_`.
 */
export type Clip = { value: number } | { norm: number } | { globalNorm: number };

/**
 * `except` lists weights that do not decay, such as `dense1/bias`, where `*` is a wildcard. Each entry must match a
 * weight. `'vectors'` exempts every weight that has one axis or a name ending in `_bias`. This covers the biases and
 * normalization weights, which the Trainer of transformers also exempts.
 */
export type WeightDecay = number | { rate: number; except?: readonly string[] | 'vectors' };

interface SharedOptions {
  /** The learning rate. A schedule counts steps, and a step is one optimizer update. */
  learningRate: LearningRate;
  /** Gradient clipping, applied before weight decay. Default: none. */
  clip?: Clip;
  /** adamw uses decoupled decay (default: 0.01). Other optimizers add an L2 term to the gradient (default: 0). */
  weightDecay?: WeightDecay;
}

/**
 * An optimizer and its hyperparameters, like a Keras optimizer's config. Formulas and defaults follow TensorFlow.js's
 * `tf.train`, except that adamw follows PyTorch. Unknown options and values out of range are rejected.
 * @example
 * const optimizer: OptimizerOptions = {
 *   kind: 'adamw',
 *   learningRate: { peak: 1e-3, warmupSteps: 100, decay: 'cosine' },
 *   clip: { globalNorm: 1 },
 * };
 */
export type OptimizerOptions = SharedOptions &
  (
    | { kind: 'sgd' }
    | {
        kind: 'momentum';
        /** Momentum factor, such as 0.9. */
        momentum: number;
        /** Whether to use Nesterov momentum. Default: false. */
        nesterov?: boolean;
      }
    | {
        kind: 'rmsprop';
        /** Decay rate of the mean squared gradient, as PyTorch's `alpha`. Default: 0.9. */
        decay?: number;
        /** Momentum factor. Default: 0. */
        momentum?: number;
        /** Whether to normalize by the variance of the gradient instead of its mean square. Default: false. */
        centered?: boolean;
        /** Added for numerical stability. Default: 1e-7. */
        epsilon?: number;
      }
    | {
        kind: 'adagrad';
        /** Initial sum of squared gradients. Default: 0.1. */
        initialAccumulatorValue?: number;
      }
    | {
        kind: 'adam' | 'adamw';
        /** Decay rate of the first moment. Default: 0.9. */
        beta1?: number;
        /** Decay rate of the second moment. Default: 0.999. */
        beta2?: number;
        /** Added for numerical stability. Default: 1e-7 for adam and 1e-8 for adamw. */
        epsilon?: number;
      }
  );
