import { type Tensor, tf } from '../../engine/tf.ts';

/** A rule's view of the node being differentiated. Tensors that no rule requests are freed during the forward pass. */
export interface RuleContext {
  dy: Tensor;
  input: (name: string) => Tensor;
  inputShape: (name: string) => number[];
  /** An output of the node, by default the first. */
  output: (index?: number) => Tensor;
  attrs: Readonly<Record<string, unknown>>;
}

/** Returns a lazy gradient function per input. Only those whose gradients are needed are called. */
export type GradientRule = (context: RuleContext) => Readonly<Record<string, () => Tensor>>;

/** Calls a kernel by its name. */
export const run = (kernel: string, inputs: Record<string, Tensor>, attrs: Readonly<Record<string, unknown>> = {}) =>
  tf.engine().runKernel<Tensor>(kernel, inputs, attrs as never);

/** Sums the gradient over the axes along which an operand of `shape` was broadcast. */
export function unbroadcast(dy: Tensor, shape: number[]): Tensor {
  const axes = tf.broadcast_util.getReductionAxes(shape, dy.shape);
  return tf.reshape(axes.length > 0 ? tf.sum(dy, axes) : dy, shape);
}
