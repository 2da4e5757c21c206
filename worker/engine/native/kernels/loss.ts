import { bool, int } from '../attributes.ts';
import { input, type Kernel } from '../kernel.ts';
import type { Ops, Tensor } from '../ops.ts';

const softmax: Kernel = (ops, inputs) => {
  const logits = input(inputs, 'logits');
  return ops.one('Softmax', [logits], logits);
};

/** Returns per-row losses and the logits gradient. See tfjs/lean-kernels/softmax-cross-entropy.ts for the labels. */
function crossEntropy(ops: Ops, logits: Tensor, labels: Tensor): [Tensor, Tensor] {
  const rows = { shape: logits.shape.slice(0, 1), dtype: logits.dtype };
  const op = labels.dtype === 'int32' ? 'SparseSoftmaxCrossEntropyWithLogits' : 'SoftmaxCrossEntropyWithLogits';
  return ops.run(op, [logits, labels], [rows, logits], {}, []) as [Tensor, Tensor];
}

/** Returns dense labels. int32 labels are one-hot encoded into a new tensor, which the caller must release. */
function weightsOf(ops: Ops, logits: Tensor, labels: Tensor): Tensor {
  if (labels.dtype !== 'int32') return labels;
  const [classes, one, zero] = [
    ops.constant(logits.shape[1] as number, 'int32'),
    ops.constant(1, 'float32'),
    ops.constant(0, 'float32'),
  ];
  return ops.one('OneHot', [labels, classes, one, zero], logits, { axis: int(-1) });
}

/** Computes per-row losses with deterministic ops only. */
function composedLosses(ops: Ops, logits: Tensor, labels: Tensor): Tensor {
  const weights = weightsOf(ops, logits, labels);
  const logarithms = ops.one('LogSoftmax', [logits], logits);
  const matmuls = ops.one('Mul', [logarithms, weights], logits, {}, [logarithms]);
  if (weights !== labels) ops.release(weights);
  const rows = { shape: logits.shape.slice(0, 1), dtype: logits.dtype };
  const sums = ops.one('Sum', [matmuls, ops.constant([1], 'int32')], rows, {}, [matmuls]);
  return ops.one('Neg', [sums], sums, {}, [sums]);
}

function lossesOf(ops: Ops, logits: Tensor, labels: Tensor): Tensor {
  if (ops.deterministic) return composedLosses(ops, logits, labels);
  const [losses, gradient] = crossEntropy(ops, logits, labels);
  ops.release(gradient);
  return losses;
}

/** Mean over the rows. */
const softmaxCrossEntropy: Kernel = (ops, inputs) => {
  const mask = inputs['mask'] && input(inputs, 'mask');
  const [logits, labels] = [input(inputs, 'logits'), input(inputs, 'labels')];
  const custom = mask === undefined ? ops.crossEntropy(logits, labels) : undefined;
  if (custom !== undefined) return custom;
  const all = lossesOf(ops, logits, labels);
  const losses = mask === undefined ? all : ops.one('Mul', [all, mask], all, {}, [all]);
  return ops.one('Mean', [losses, ops.constant([0], 'int32')], { shape: [], dtype: logits.dtype }, {}, [losses]);
};

const softmaxCrossEntropyGrad: Kernel = (ops, inputs) => {
  const [dy, logits, labels] = [input(inputs, 'dy'), input(inputs, 'logits'), input(inputs, 'labels')];
  const custom = ops.crossEntropyGrad(dy, logits, labels);
  if (custom !== undefined) return custom;
  const scale = ops.one('Mul', [dy, ops.constant(1 / (logits.shape[0] as number), 'float32')], dy);
  const gradient = labels.dtype === 'int32' ? sparseGradient(ops, logits, labels) : denseGradient(ops, logits, labels);
  const out = ops.one('Mul', [gradient, scale], logits, {}, [gradient]);
  ops.release(scale);
  return out;
};

function sparseGradient(ops: Ops, logits: Tensor, labels: Tensor): Tensor {
  if (ops.deterministic) {
    const weights = weightsOf(ops, logits, labels);
    const gradient = denseGradient(ops, logits, weights);
    ops.release(weights);
    return gradient;
  }
  const [losses, gradient] = crossEntropy(ops, logits, labels);
  ops.release(losses);
  return gradient;
}

/** Gradient for dense labels. TensorFlow's is only correct if each row of labels sums to 1. */
function denseGradient(ops: Ops, logits: Tensor, labels: Tensor): Tensor {
  const masses = { shape: [logits.shape[0] as number, 1], dtype: logits.dtype };
  const mass = ops.one('Sum', [labels, ops.constant([1], 'int32')], masses, { keep_dims: bool(true) });
  const probabilities = ops.one('Softmax', [logits], logits);
  const expected = ops.one('Mul', [probabilities, mass], logits, {}, [probabilities]);
  ops.release(mass);
  return ops.one('Sub', [expected, labels], logits, {}, [expected]);
}

export const losses: ReadonlyMap<string, Kernel> = new Map([
  ['Softmax', softmax],
  ['SoftmaxCrossEntropy', softmaxCrossEntropy],
  ['SoftmaxCrossEntropyGrad', softmaxCrossEntropyGrad],
]);
