import { override } from '../../engine/override.ts';
import { type Tensor, tf } from '../../engine/tf.ts';

/** What a gradient rule can read of its node. Only the tensors that it requests are saved for the backward pass. */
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

export const run = (kernel: string, inputs: Record<string, Tensor>, attrs: Readonly<Record<string, unknown>> = {}) =>
  tf.engine().runKernel<Tensor>(kernel, inputs, attrs as never);

/** Sums the gradient over the axes along which an operand of `shape` was broadcast. */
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

/** Replaces the named TensorFlow.js kernels by their decompositions, until the result is disposed. */
export function decompose(kernels: Readonly<Record<string, Decomposition>>): Disposable {
  const stock = engine().runKernel.bind(engine());
  return override(engine(), {
    runKernel: (name, inputs, attrs) => kernels[name]?.(inputs, attrs) ?? stock(name, inputs, attrs),
  });
}

/**
 * Applies two fixes to `tf.customGrad` until the result is disposed. First, a function that returns its input gets a
 * distinct output; otherwise both would be one graph value and the custom gradient would be ignored. Second, inputs are
 * protected from disposal, because gradient functions such as that of `tf.logSigmoid` read them later.
 */
export function fixCustomGrad(): Disposable {
  const stock = engine().customGrad.bind(engine());
  const customGrad = (custom: Custom) =>
    stock((...inputs) => {
      for (const input of inputs) if (input instanceof tf.Tensor) tf.keep(input);
      const { value, gradFunc } = custom(...inputs);
      const isInput = inputs.some(({ dataId }) => dataId === value.dataId);
      return { value: isInput ? tf.mul(value, 1) : value, gradFunc };
    });
  return override(engine(), { customGrad });
}
