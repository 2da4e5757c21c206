import type { DType } from '../engine/tensor.ts';

/** The dtype that a kernel's inputs are cast to and, if needed, the dtype that its result is cast to. */
export interface Conversion {
  inputs: DType;
  result?: DType;
}

const words = (text: string): ReadonlySet<string> => new Set(text.split(' '));

/** Kernels that support only float32. */
const floatKernels = words(
  'Acos Acosh Asin Asinh Atan Atan2 Atanh Erf Exp Expm1 IsFinite IsInf IsNan LeakyRelu Log1p Prelu RealDiv Reciprocal Selu Sinh Softplus',
);
/** Kernels that also support int32. */
const numericKernels = words(
  'Abs Add AddN ClipByValue Cumprod Cumsum FloorDiv Greater GreaterEqual Less LessEqual Maximum Minimum Mod Neg Pow Relu Relu6 Sign Square SquaredDifference Step Sub TopK',
);
/** Kernels that support only float32 but should return integers for integer inputs. */
const floatAccumulatingKernels = words('BatchMatMul UnsortedSegmentSum');
/** Kernels that do not support booleans but should return booleans for boolean inputs. */
const booleanKernels = words('BatchToSpaceND Diag Max Min MirrorPad Multiply Reverse Select SpaceToBatchND');
/** Kernels that combine elements of several tensors. */
const joining = words('Concat Select');

/** Index and mask inputs, which are never cast. */
export const indexInputs = words('condition segmentIds');

/**
 * Returns the type promotion that a kernel needs, if any. TensorFlow.js leaves this to its backends, which may fail or
 * return wrong values for integers and booleans. As in PyTorch, booleans are promoted to 0 and 1, and integers to
 * float32 if the kernel requires it. `dtypes` excludes the {@link indexInputs}.
 */
export function conversionFor(kernel: string, dtypes: readonly DType[]): Conversion | undefined {
  const isReal = dtypes.includes('float32');
  if (floatKernels.has(kernel)) return { inputs: 'float32' };
  const isMixed = dtypes.some((dtype) => dtype !== dtypes[0]);
  if (numericKernels.has(kernel) || (joining.has(kernel) && isMixed)) return { inputs: isReal ? 'float32' : 'int32' };
  if (floatAccumulatingKernels.has(kernel) && !isReal) return { inputs: 'float32', result: 'int32' };
  if (booleanKernels.has(kernel) && dtypes[0] === 'bool') return { inputs: 'int32', result: 'bool' };
  return undefined;
}
