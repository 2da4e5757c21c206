/** A constant, a function of the zero-based step, or a schedule. A negative or non-finite rate fails the job. */
export type LearningRate = number | ((step: number) => number) | LearningRateSchedule;

/** Linear warmup followed by decay, like Hugging Face's `get_cosine_schedule_with_warmup`. */
export interface LearningRateSchedule {
  /** The rate at the end of the warmup, or at step 0 without one. */
  peak: number;
  /** Default: 0. */
  warmupSteps?: number;
  /** Decays to `end`, or by the factor `gamma` at each step in `milestones` as `MultiStepLR`. Default: constant. */
  decay?: 'cosine' | 'linear' | { milestones: readonly number[]; gamma: number };
  /** The step at which the rate reaches `end`, warmup included. Default: the job's number of steps. */
  totalSteps?: number;
  /** The final rate. Default: 0. */
  end?: number;
}

/** Keras's `clipvalue` (per element), `clipnorm` (per weight) or `global_clipnorm` (PyTorch's `clip_grad_norm_`). */
export type Clip = { value: number } | { norm: number } | { globalNorm: number };

/** `except` names weights that do not decay, such as `dense1/bias`; `*` is a wildcard. Each must match a weight. */
export type WeightDecay = number | { rate: number; except?: readonly string[] };

interface SharedOptions {
  /** Schedules count steps (batches), also with gradient accumulation. */
  learningRate: LearningRate;
  /** Gradient clipping, applied before weight decay. Default: none. */
  clip?: Clip;
  /** Decoupled for adamw and lamb (default: 0.01). Otherwise an L2 term added to the gradient (default: 0). */
  weightDecay?: WeightDecay;
  /** Steps whose gradients are averaged for one all-reduce and one update. Default: 1. */
  gradientAccumulationSteps?: number;
}

/**
 * An optimizer and its hyperparameters, like a Keras optimizer's config. Formulas and defaults are those of
 * TensorFlow.js's `tf.train`; adamw follows PyTorch, and lamb arXiv 1904.00962. Unknown options and values out of range
 * are rejected.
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
    | { kind: 'momentum'; momentum: number; nesterov?: boolean }
    | { kind: 'rmsprop'; decay?: number; momentum?: number; centered?: boolean; epsilon?: number }
    | { kind: 'adagrad'; initialAccumulatorValue?: number }
    | { kind: 'adam' | 'adamw' | 'lamb'; beta1?: number; beta2?: number; epsilon?: number }
  );
