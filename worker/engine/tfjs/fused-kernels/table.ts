import type { Kernel } from '../kernel.ts';
import { maxPoolReluGrad } from '../wasm-kernels/max-pool-grad.ts';
import { batchNormTraining, batchNormTrainingGrad } from './batch-norm.ts';
import { reluGrad } from './relu-grad.ts';
import { softmaxCrossEntropy, softmaxCrossEntropyGrad } from './softmax-cross-entropy.ts';

/** Fused kernels that TensorFlow.js lacks. They save fewer activations and do less work than the stock gradients. */
export const fusedKernels: ReadonlyMap<string, Kernel> = new Map([
  ['BatchNormTraining', batchNormTraining],
  ['BatchNormTrainingGrad', batchNormTrainingGrad],
  ['MaxPoolReluGrad', maxPoolReluGrad],
  ['ReluGrad', reluGrad],
  ['SoftmaxCrossEntropy', softmaxCrossEntropy],
  ['SoftmaxCrossEntropyGrad', softmaxCrossEntropyGrad],
]);
