import * as tf from '@tensorflow/tfjs-core';

/** The attributes of the kernel GroupedLinear, whose inputs are `x`, `weights` and `groups`. */
export type GroupedLinearAttrs = {
  /**
   * Whether each weight matrix has the shape `[inputs, outputs]` instead of `[outputs, inputs]`. It is true when the
   * kernel computes the gradient of `x`.
   */
  transposed: boolean;
  /** Whether to sum a token's k products, where k is the number of matrices that `groups` selects per token. */
  sums: boolean;
};

/**
 * A grouped matmul, as in a mixture of experts: multiplies each token by the k matrices that `groups` selects. All
 * shapes are static, however many tokens select each matrix. Each engine's kernel decides how to sort and pad rows.
 * @param x `[tokens, k, inputs]`, or `[tokens, inputs]` if all matrices of a token get the same row
 * @param weights `[numGroups, outputs, inputs]`
 * @param groups int32 `[tokens, k]`, from 0 to `numGroups` − 1
 * @returns `[tokens, k, outputs]`, or `[tokens, outputs]` if `sums` is set
 */
export function groupedLinear(x: tf.Tensor, weights: tf.Tensor, groups: tf.Tensor, { sums = false } = {}): tf.Tensor {
  if (tf.getKernel('GroupedLinear', tf.getBackend()) !== undefined)
    return tf.engine().runKernel('GroupedLinear', { x, weights, groups }, { transposed: false, sums });
  const products = denseProducts(x, weights, groups);
  return sums ? tf.sum(products, 1) : products;
}

/** The fallback for backends without the GroupedLinear kernel. It multiplies each token with all matrices. */
function denseProducts(x: tf.Tensor, weights: tf.Tensor, groups: tf.Tensor): tf.Tensor {
  const [numGroups, outputs, inputs] = weights.shape as [number, number, number];
  const [tokens, k] = groups.shape as [number, number];
  const all = tf.matMul(tf.reshape(x, [-1, inputs]), tf.reshape(weights, [-1, inputs]), false, true);
  const isChosen = tf.reshape(tf.oneHot(groups, numGroups, 1, 0, 'float32'), [tokens, k, numGroups, 1]);
  return tf.sum(tf.mul(tf.reshape(all, [tokens, -1, numGroups, outputs]), isChosen), 2);
}

tf.registerGradient({
  kernelName: 'GroupedLinear',
  inputsToSave: ['x', 'weights', 'groups'],
  gradFunc: (gradient, saved) => {
    const dy = gradient as tf.Tensor;
    const [x, weights, groups] = saved as [tf.Tensor, tf.Tensor, tf.Tensor];
    const engine = tf.engine();
    return {
      x: () => engine.runKernel('GroupedLinear', { x: dy, weights, groups }, { transposed: true, sums: x.rank === 2 }),
      weights: () => engine.runKernel('GroupedLinearGrad', { x, dy, groups }, { numGroups: weights.shape[0] }),
      groups: () => tf.zeros(groups.shape),
    };
  },
});
