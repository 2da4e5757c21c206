import { override } from '../../engine/override.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import type { Recording } from '../recording.ts';

/** Gives a gradient rule access to its forward op. Only the tensors that the rule reads are saved for backward. */
export interface RuleContext {
  dy: Tensor;
  input: (name: string) => Tensor;
  inputShape: (name: string) => number[];
  output: (index?: number) => Tensor;
  attrs: Readonly<Record<string, unknown>>;
}

/** Returns one gradient function per input. A function is called only if the gradient of its input is needed. */
export type GradientRule = (context: RuleContext) => Readonly<Record<string, () => Tensor>>;

export const run = (kernel: string, inputs: Record<string, Tensor>, attrs: Readonly<Record<string, unknown>> = {}) =>
  tf.engine().runKernel<Tensor>(kernel, inputs, attrs as never);

/** Undoes broadcasting: sums the gradient `dy` over the broadcast axes, so that the result has `shape`. */
export function unbroadcast(dy: Tensor, shape: number[]): Tensor {
  const axes = tf.broadcast_util.getReductionAxes(shape, dy.shape);
  return tf.reshape(axes.length > 0 ? tf.sum(dy, axes) : dy, shape);
}

export type Attrs = Readonly<Record<string, unknown>>;
type Inputs = Readonly<Record<string, Tensor>>;

/**
 * Expresses a TensorFlow.js kernel in terms of ops that are differentiable and supported by all engines. Returns
 * undefined to fall back to the original kernel.
 */
export type Decomposition = (inputs: Inputs, attrs: Attrs) => Tensor | undefined;

type Custom = (...inputs: Tensor[]) => { value: Tensor; gradFunc: unknown };

const engine = () =>
  tf.engine() as unknown as {
    runKernel: (name: string, inputs: Inputs, attrs: Attrs) => unknown;
    customGrad: (custom: Custom) => (...inputs: Tensor[]) => Tensor;
  };

/** Replaces the named TensorFlow.js kernels by their decompositions. Dispose the returned object to restore them. */
export function decompose(kernels: Readonly<Record<string, Decomposition>>): Disposable {
  const stock = engine().runKernel.bind(engine());
  return override(engine(), {
    runKernel: (name, inputs, attrs) => kernels[name]?.(inputs, attrs) ?? stock(name, inputs, attrs),
  });
}

/**
 * Patches `tf.customGrad` in two ways, until the returned object is disposed.
 * 1. If a function returns a tensor that it has not computed, such as its input, the output becomes a copy. Otherwise
 *    the graph would treat both as one value, and send the gradient to that tensor too.
 * 2. Inputs are protected from disposal, because some gradient functions read them later, as in `tf.logSigmoid`.
 */
export function fixCustomGrad(recording: Recording): Disposable {
  const stock = engine().customGrad.bind(engine());
  const customGrad = (custom: Custom) =>
    stock((...inputs) => {
      for (const input of inputs) if (input instanceof tf.Tensor) tf.keep(input);
      const firstNode = recording.nodes.length;
      const { value, gradFunc } = custom(...inputs);
      const isOwn = (recording.producerOf(recording.valueOf(value))?.id ?? -1) >= firstNode;
      return { value: isOwn || value.dtype !== 'float32' ? value : tf.mul(value, 1), gradFunc };
    });
  return override(engine(), { customGrad });
}
