import type { Tensor, Tf } from '../../engine/tf.ts';

/**
 * Returns the negative log probability of each label, like PyTorch's `cross_entropy` with `reduction='none'`. It is one
 * kernel, which keeps no softmax in memory, and which the planner can chunk (see compile/rewrites/chunk-loss.ts).
 *
 * `tf` is a parameter because data threads load the built-in programs, and must not import TensorFlow.js.
 * @param labels an int32 index or a float32 row of weights for each row of `logits`. An index that is out of range,
 *   such as −100, gives 0 and no gradient.
 */
export function crossEntropies(tf: Tf, logits: Tensor, labels: Tensor): Tensor {
  const classes = logits.shape.at(-1) as number;
  const inputs = {
    logits: tf.reshape(logits, [-1, classes]),
    labels: tf.reshape(labels, labels.dtype === 'int32' ? [-1] : [-1, classes]),
  };
  return tf.reshape(tf.engine().runKernel<Tensor>('SoftmaxCrossEntropy', inputs, {}), logits.shape.slice(0, -1));
}
