/** A constant, a function of the zero-based update, or a schedule. A negative or non-finite rate fails the job. */
export type LearningRate = number | ((step: number) => number) | LearningRateSchedule;

/** Linear warmup from 0 followed by decay, like Hugging Face's `get_cosine_schedule_with_warmup`. */
export interface LearningRateSchedule {
  /** The rate at the end of the warmup, or at step 0 without one. */
  peak: number;
  /** The length of the warmup in optimizer updates. Default: 0. */
  warmupSteps?: number;
  /** The warmup as a fraction of `totalSteps`, rounded up. An alternative to `warmupSteps`. Default: none. */
  warmupRatio?: number;
  /** Decays to `end`, or by the factor `gamma` at each update in `milestones` as `MultiStepLR`. Default: constant. */
  decay?: 'cosine' | 'linear' | { milestones: readonly number[]; gamma: number };
  /** The update at which the rate reaches `end`, warmup included. Default: the job's number of updates. */
  totalSteps?: number;
  /** The final rate. Default: 0. */
  end?: number;
}

/** Keras's `clipvalue` (per element), `clipnorm` (per weight) or `global_clipnorm` (PyTorch's `clip_grad_norm_`). */
export type Clip = { value: number } | { norm: number } | { globalNorm: number };

/**
 * `except` names weights that do not decay, such as `dense1/bias`; `*` is a wildcard. Each must match a weight.
 * `'vectors'` exempts the biases and normalizations, as the Trainer of transformers does: all weights with one axis,
 * and those whose name ends in `_bias`.
 */
export type WeightDecay = number | { rate: number; except?: readonly string[] | 'vectors' };

interface SharedOptions {
  /** Schedules count optimizer updates. With gradient accumulation, an update takes several of the job's steps. */
  learningRate: LearningRate;
  /** Gradient clipping, applied before weight decay. Default: none. */
  clip?: Clip;
  /** Decoupled for adamw (default: 0.01). Otherwise an L2 term added to the gradient (default: 0). */
  weightDecay?: WeightDecay;
  /** Steps whose gradients are averaged for one all-reduce and one update. Default: 1. */
  gradientAccumulationSteps?: number;
}

/**
 * An optimizer and its hyperparameters, like a Keras optimizer's config. Formulas and defaults are those of
 * TensorFlow.js's `tf.train`; adamw follows PyTorch. Unknown options and values out of range are rejected.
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
