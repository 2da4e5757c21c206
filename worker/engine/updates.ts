import type { Handle } from './tensor.ts';

/** A gradient summed over all ranks: a host array or a tensor. */
export type ReducedGradient = Float32Array | Handle;

/** Clipping and regularization, applied in this order before the {@link OptimizerStep}'s update rule. */
export interface GradientTransforms {
  /** The maximum gradient norm. An earlier {@link OptimizerStep} of kind `gradientNorm` must compute the norm. */
  clipNorm?: number;
  /** Clips each gradient element to [−clipValue, clipValue]. */
  clipValue?: number;
  /** Adds l2 × variable to the gradient. */
  l2?: number;
  /** Multiplies the variable by 1 − learningRate × weightDecay. */
  weightDecay?: number;
}

/**
 * One optimizer operation on one variable. The formulas are in tfjs/optimizer.ts.
 *
 * A `gradientNorm` step updates no variable. It adds the gradient to the running norm that `clipNorm` uses. If `starts`
 * is true, the running norm is reset first.
 */
export type OptimizerStep = GradientTransforms &
  (
    | { kind: 'sgd'; learningRate: number }
    | { kind: 'momentum'; learningRate: number; momentum: number; nesterov: boolean }
    | { kind: 'rmsprop'; learningRate: number; decay: number; momentum: number; centered: boolean; epsilon: number }
    | { kind: 'adagrad'; learningRate: number; epsilon: number }
    | {
        kind: 'adam';
        learningRate: number;
        beta1: number;
        beta2: number;
        epsilon: number;
        /** One-based step count for bias correction. */
        step: number;
      }
    | { kind: 'gradientNorm'; starts: boolean }
  );

/** Names of an optimizer's state tensors. Each is float32 and has the size of its variable. */
export function slotNamesOf(settings: { kind: string; momentum?: number; centered?: boolean }): readonly string[] {
  switch (settings.kind) {
    case 'momentum':
      return ['momentum'];
    case 'rmsprop':
      return ['rms', ...(settings.centered ? ['mg'] : []), ...(settings.momentum ? ['momentum'] : [])];
    case 'adagrad':
      return ['accumulator'];
    case 'adam':
    case 'adamw':
      return ['m', 'v'];
    default:
      return [];
  }
}

export interface Updates {
  /**
   * Updates `variable` in place with the mean gradient `reduced` × `scale`. `slots` holds the optimizer state in the
   * order of {@link slotNamesOf}. If the gradient is shorter than the variable, only the slice starting at `first` is
   * updated. Returns false if the gradient is not finite.
   */
  update(
    variable: Handle,
    slots: readonly Handle[],
    reduced: ReducedGradient,
    scale: number,
    step: OptimizerStep,
    first?: number,
  ): boolean;
  /** Like {@link update}, but sets the variable to `reduced` × `scale`. */
  average(variable: Handle, reduced: ReducedGradient, scale: number, first?: number): boolean;
}
