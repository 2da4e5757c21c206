import { type KernelCall, unaryKernels } from '../engine/kernel-call.ts';

type Call = Pick<KernelCall, 'kernel'>;

/** Whether a kernel runs on tensor cores. True for matmuls, convolutions, attention, and their gradient kernels. */
export function isContraction({ kernel }: Call): boolean {
  return /MatMul|Conv[23][dD]|^Attention|^GroupedLinear/.test(kernel);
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
