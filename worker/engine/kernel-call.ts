/** One call of a kernel. Tensors have numbers, as those of a graph. */
export interface KernelCall {
  /** The name of a kernel of TensorFlow.js, or of one in tfjs/lean-kernels. */
  kernel: string;
  /** Under the names that TensorFlow.js gives them, in the order of the call. */
  inputs: Readonly<Record<string, number | readonly number[]>>;
  attrs: Readonly<Record<string, unknown>>;
  outputs: readonly number[];
}

/** Replaces the tensors of a call's inputs by what `of` returns for their numbers. */
export function mapInputs<T>({ inputs }: Pick<KernelCall, 'inputs'>, of: (id: number) => T): Record<string, T | T[]> {
  return Object.fromEntries(
    Object.entries(inputs).map(([name, ids]) => [name, typeof ids === 'number' ? of(ids) : ids.map(of)]),
  );
}

/** Kernels that compute every element of their output from one element of their only input, `x`. */
export const unaryKernels: readonly string[] =
  'Abs Acos Acosh Asin Asinh Atan Atanh Ceil Cos Cosh Elu Erf Exp Expm1 Floor Log Log1p LogicalNot Neg Reciprocal Relu Relu6 Round Rsqrt Selu Sigmoid Sign Sin Sinh Softplus Sqrt Square Tan Tanh'.split(
    ' ',
  );

export type KernelAttrs = Readonly<Record<string, unknown>>;
