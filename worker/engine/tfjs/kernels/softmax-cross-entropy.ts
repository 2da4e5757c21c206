import type { TensorInfo } from '@tensorflow/tfjs-core';
import type { Device, Inputs, Kernels } from '../device.ts';

/**
 * The softmax cross-entropy of each row. `logits` is [rows, classes]. `labels` is sparse (int32 class indices, [rows])
 * or dense (float32 weights, [rows, classes]). A row whose index is out of range has a loss of 0.
 */
function crossEntropy(device: Device, { logits, labels }: Inputs<'logits' | 'labels'>): TensorInfo {
  const [rows, classes] = logits.shape as [number, number];
  return device.compute([rows], (target) => {
    const x = device.floats(logits);
    const weightOf = weights(device, labels, classes);
    for (let at = 0; at < x.length; at += classes) {
      let logSum: number | undefined;
      let total = 0;
      for (let c = 0; c < classes; c++) {
        const weight = weightOf(at, c);
        if (weight === 0) continue;
        logSum ??= logSumExp(x, at, classes);
        total += weight * (logSum - x[at + c]!);
      }
      target[at / classes] = total;
    }
  });
}

/** The gradient with respect to the logits. Recomputes the softmax instead of saving it. */
function crossEntropyGrad(device: Device, { dy, logits, labels }: Inputs<'dy' | 'logits' | 'labels'>): TensorInfo {
  return device.compute(logits.shape, (target) => {
    const [, classes] = logits.shape as [number, number];
    const x = device.floats(logits);
    const weightOf = weights(device, labels, classes);
    const scales = device.floats(dy);
    for (let at = 0; at < x.length; at += classes) {
      const scale = scales[at / classes]!;
      const logSum = logSumExp(x, at, classes);
      let mass = 0;
      for (let c = 0; c < classes; c++) mass += weightOf(at, c);
      for (let c = 0; c < classes; c++)
        target[at + c] = scale * (mass * Math.exp(x[at + c]! - logSum) - weightOf(at, c));
    }
  });
}

function weights(device: Device, labels: TensorInfo, classes: number): (at: number, c: number) => number {
  const values = device.view(labels);
  if (labels.dtype === 'int32') return (at, c) => (values[at / classes] === c ? 1 : 0);
  return (at, c) => values[at + c]!;
}

function logSumExp(x: Float32Array, at: number, classes: number): number {
  let largest = -Infinity;
  for (let c = 0; c < classes; c++) largest = Math.max(largest, x[at + c]!);
  let sum = 0;
  for (let c = 0; c < classes; c++) sum += Math.exp(x[at + c]! - largest);
  return largest + Math.log(sum);
}

export const crossEntropies: Kernels = { SoftmaxCrossEntropy: crossEntropy, SoftmaxCrossEntropyGrad: crossEntropyGrad };
