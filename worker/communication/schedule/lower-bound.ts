export interface LayerTimes {
  forwardSeconds: number;
  backwardSeconds: number;
  linkSeconds: number;
}

/**
 * Lower bound on the step time over all communication schedules. `layers[0]` is closest to the input.
 *
 * The gradients of layers 1 … k cannot be sent until the backward pass reaches layer k, and must be reduced before the
 * forward pass of layer k. For every k, a step therefore takes at least both passes of layers k and above, plus the
 * transfer time of the first k layers:
 *
 * T* = max(F + B, max over k of [Σ_{j≥k}(b_j + f_j) + Σ_{i≤k} p_i])
 *
 * Here f, b and p are a layer's forward, backward and gradient transfer times. F and B are the sums of f and b.
 * Always sending the lowest ready layer first, with preemption, attains the bound (Jackson's preemptive rule).
 *
 * @param betweenSeconds time between steps, during which no layer computes but communication continues
 */
export function stepLowerBound(layers: readonly LayerTimes[], betweenSeconds = 0): number {
  let above = layers.reduce((sum, { forwardSeconds, backwardSeconds }) => sum + forwardSeconds + backwardSeconds, 0);
  let carried = 0;
  let shortest = above + betweenSeconds;
  for (const { forwardSeconds, backwardSeconds, linkSeconds } of layers) {
    carried += linkSeconds;
    shortest = Math.max(shortest, above + carried);
    above -= forwardSeconds + backwardSeconds;
  }
  return shortest;
}
