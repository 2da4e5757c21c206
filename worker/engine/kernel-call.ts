/** A kernel invocation. Tensors are referenced by their graph value ids. */
export interface KernelCall {
  /** Name of a TensorFlow.js kernel or of one in tfjs/fused-kernels. */
  kernel: string;
  /** Keyed by TensorFlow.js input name, in argument order. */
  inputs: Readonly<Record<string, number | readonly number[]>>;
  attrs: Readonly<Record<string, unknown>>;
  outputs: readonly number[];
}

/** Maps each input tensor id of a call, preserving names and lists. */
export function mapInputs<T>({ inputs }: Pick<KernelCall, 'inputs'>, of: (id: number) => T): Record<string, T | T[]> {
  return Object.fromEntries(
    Object.entries(inputs).map(([name, ids]) => [name, typeof ids === 'number' ? of(ids) : ids.map(of)]),
  );
}

/** Elementwise kernels with the single input `x`. */
export const unaryKernels: readonly string[] =
  'Abs Acos Acosh Asin Asinh Atan Atanh Ceil Cos Cosh Elu Erf Exp Expm1 Floor Log Log1p LogicalNot Neg Reciprocal Relu Relu6 Round Rsqrt Selu Sigmoid Sign Sin Sinh Softplus Sqrt Square Tan Tanh'.split(
    ' ',
  );

export type KernelAttrs = Readonly<Record<string, unknown>>;
