import { type KernelCall, unaryKernels } from '../engine/kernel-call.ts';

type Call = Pick<KernelCall, 'kernel'>;

/** True for convolutions and their gradient kernels. */
export function isConvolution({ kernel }: Call): boolean {
  return /Conv[23][dD]/.test(kernel);
}

/** The planner asks about each call of each candidate, so the patterns are matched only once for each kernel. */
const contractions = new Map<string, boolean>();

/** Whether a kernel runs on tensor cores. True for matmuls, convolutions, attention, and their gradient kernels. */
export function isContraction(call: Call): boolean {
  const { kernel } = call;
  const known = contractions.get(kernel);
  if (known !== undefined) return known;
  const matches = isConvolution(call) || /MatMul|^Attention|^GroupedLinear/.test(kernel);
  contractions.set(kernel, matches);
  return matches;
}

const fusible = new Set([
  ...unaryKernels,
  ...'Add AddN Sub Multiply RealDiv Pow Maximum Minimum SquaredDifference Select Cast ClipByValue Step'.split(' '),
  ...'Equal NotEqual Greater GreaterEqual Less LessEqual LogicalAnd LogicalOr LeakyRelu Prelu ReluGrad'.split(' '),
  ...'BatchNormApply BatchNormMovingAverages FusedBatchNorm'.split(' '),
  ...'Reshape Transpose Tile PadV2 Reverse Fill OneHot Constant RandomUniform'.split(' '),
]);

/** Elementwise and data movement kernels, which XLA fuses into their consumers at almost no cost. */
export function isFusible({ kernel }: Call): boolean {
  return fusible.has(kernel);
}
