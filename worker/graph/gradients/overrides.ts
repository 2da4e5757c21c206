import { type Tensor, tf } from '../../engine/tf.ts';

export type Attrs = Readonly<Record<string, unknown>>;
type Inputs = Readonly<Record<string, Tensor>>;

/**
 * Expresses a TensorFlow.js kernel in terms of ops that are differentiable and supported by all engines. Returns
 * undefined to fall back to the original kernel.
 */
export type Decomposition = (inputs: Inputs, attrs: Attrs) => Tensor | undefined;

/** Runs `body` with the named TensorFlow.js kernels replaced by their decompositions. */
export function withDecompositions<T>(kernels: Readonly<Record<string, Decomposition>>, body: () => T): T {
  const engine = tf.engine() as unknown as { runKernel: (name: string, inputs: Inputs, attrs: Attrs) => unknown };
  const stock = engine.runKernel;
  engine.runKernel = (name, inputs, attrs) => kernels[name]?.(inputs, attrs) ?? stock.call(engine, name, inputs, attrs);
  try {
    return body();
  } finally {
    Reflect.deleteProperty(engine, 'runKernel'); // restores the prototype's method
  }
}

type Custom = (...inputs: Tensor[]) => { value: Tensor; gradFunc: unknown };

/**
 * Runs `body` with two fixes to `tf.customGrad`. First, a function that returns its input gets a distinct output;
 * otherwise both would be one graph value and the custom gradient would be ignored. Second, inputs are protected from
 * disposal, because gradient functions such as that of `tf.logSigmoid` read them later.
 */
export function withCustomGradFixes<T>(body: () => T): T {
  const engine = tf.engine() as unknown as { customGrad: (custom: Custom) => (...inputs: Tensor[]) => Tensor };
  const stock = engine.customGrad;
  engine.customGrad = (custom) =>
    stock.call(engine, (...inputs) => {
      for (const input of inputs) if (input instanceof tf.Tensor) tf.keep(input);
      const { value, gradFunc } = custom(...inputs);
      const isInput = inputs.some(({ dataId }) => dataId === value.dataId);
      return { value: isInput ? tf.mul(value, 1) : value, gradFunc };
    });
  try {
    return body();
  } finally {
    Reflect.deleteProperty(engine, 'customGrad'); // restores the prototype's method
  }
}
