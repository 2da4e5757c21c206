import { bool } from '../attributes.ts';
import { input, type Kernel } from '../kernel.ts';
import type { Ops, Tensor } from '../ops.ts';

const softmax: Kernel = (ops, inputs) => {
  const logits = input(inputs, 'logits');
  return ops.one('Softmax', [logits], logits);
};

/** Returns per-row losses and the logits gradient. See tfjs/fused-kernels/softmax-cross-entropy.ts for the labels. */
function crossEntropy(ops: Ops, logits: Tensor, labels: Tensor): [Tensor, Tensor] {
  const rows = { shape: logits.shape.slice(0, 1), dtype: logits.dtype };
  const op = labels.dtype === 'int32' ? 'SparseSoftmaxCrossEntropyWithLogits' : 'SoftmaxCrossEntropyWithLogits';
  return ops.run(op, [logits, labels], [rows, logits], {}, []) as [Tensor, Tensor];
}

function lossesOf(ops: Ops, logits: Tensor, labels: Tensor): Tensor {
  const [losses, gradient] = crossEntropy(ops, logits, labels);
  ops.release(gradient);
  return losses;
}

/** Mean over the rows. */
const softmaxCrossEntropy: Kernel = (ops, inputs) => {
  const mask = inputs['mask'] && input(inputs, 'mask');
  const [logits, labels] = [input(inputs, 'logits'), input(inputs, 'labels')];
  const all = lossesOf(ops, logits, labels);
  const losses = mask === undefined ? all : ops.one('Mul', [all, mask], all, {}, [all]);
  return ops.one('Mean', [losses, ops.constant([0], 'int32')], { shape: [], dtype: logits.dtype }, {}, [losses]);
};

const softmaxCrossEntropyGrad: Kernel = (ops, inputs) => {
  const [dy, logits, labels] = [input(inputs, 'dy'), input(inputs, 'logits'), input(inputs, 'labels')];
  const scale = ops.one('Mul', [dy, ops.constant(1 / (logits.shape[0] as number), 'float32')], dy);
  const gradient = labels.dtype === 'int32' ? sparseGradient(ops, logits, labels) : denseGradient(ops, logits, labels);
  const out = ops.one('Mul', [gradient, scale], logits, {}, [gradient]);
  ops.release(scale);
  return out;
};

function sparseGradient(ops: Ops, logits: Tensor, labels: Tensor): Tensor {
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
