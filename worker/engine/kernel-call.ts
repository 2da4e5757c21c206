/** A kernel invocation. Tensors are referenced by their graph value ids. */
export interface KernelCall {
  /** The name of a built-in TensorFlow.js kernel, or of a custom kernel in tfjs/kernels. */
  kernel: string;
  /** Keyed by TensorFlow.js input name, in argument order. */
  inputs: Readonly<Record<string, number | readonly number[]>>;
  attrs: Readonly<Record<string, unknown>>;
  outputs: readonly number[];
}

export function mapInputs<From, To>(
  { inputs }: { inputs: Readonly<Record<string, From | readonly From[]>> },
  of: (tensor: From) => To,
): Record<string, To | To[]> {
  const mapped: Record<string, To | To[]> = {};
  for (const name in inputs) {
    const given = inputs[name];
    mapped[name] = Array.isArray(given) ? given.map(of) : of(given as From);
  }
  return mapped;
}

/** Elementwise kernels with the single input `x`. */
export const unaryKernels: readonly string[] =
  'Abs Acos Acosh Asin Asinh Atan Atanh Ceil Cos Cosh Elu Erf Exp Expm1 Floor Log Log1p LogicalNot Neg Reciprocal Relu Relu6 Round Rsqrt Selu Sigmoid Sign Sin Sinh Softplus Sqrt Square Tan Tanh'.split(
    ' ',
  );

export type KernelAttrs = Readonly<Record<string, unknown>>;
