import type { Tensor } from '../stablehlo/builder.ts';
import {
  broadcast,
  compare,
  div,
  exp,
  gather,
  inBounds,
  log,
  mul,
  negate,
  range,
  reduce,
  select,
  sizeOf,
  sub,
  sum,
} from '../stablehlo/ops.ts';
import { f32, isFloat } from '../stablehlo/types.ts';
import { oneHotMask } from './indexing.ts';
import type { Inputs, Lowerings } from './lowering.ts';

/** Broadcasts `values`, which has one value per row, along the last axis to the shape of `like`. */
export function perRow(values: Tensor, like: Tensor): Tensor {
  return broadcast(values, like.shape, range(values.shape.length));
}

/** Returns the maximum of each row, and each row's sum of exp(x − maximum). Rows lie along the last axis. */
export function softmaxStatistics(x: Tensor): [Tensor, Tensor] {
  const axes = [x.shape.length - 1];
  const maximum = reduce('max', f32(x), axes);
  return [maximum, sum(exp(sub(x, perRow(maximum, x))), axes)];
}

export function softmax(x: Tensor): Tensor {
  const [maximum, total] = softmaxStatistics(x);
  return div(exp(sub(x, perRow(maximum, x))), perRow(total, x));
}

/** The log-probabilities of the `selected` logits, which are either all of `logits` or one logit per row. */
function logSoftmax(logits: Tensor, selected: Tensor): Tensor {
  const [maximum, total] = softmaxStatistics(logits);
  return sub(sub(selected, perRow(maximum, selected)), perRow(log(total), selected));
}

function logLikelihoods(logits: Tensor, labels: Tensor): Tensor {
  if (isFloat(labels)) return sum(select(compare(labels, '!=', 0), mul(labels, logSoftmax(logits, logits)), 0), [1]);
  const selected = gather(logits, [labels.builder.iota(labels.shape, 0), labels]);
  return select(inBounds(labels, sizeOf(logits, 1)), logSoftmax(logits, selected), 0);
}

function crossEntropy({ logits, labels }: Inputs<'logits' | 'labels'>): Tensor {
  return negate(logLikelihoods(logits, labels));
}

function crossEntropyGrad({ dy, logits, labels }: Inputs<'dy' | 'logits' | 'labels'>): Tensor {
  const classes = sizeOf(logits, 1);
  const probabilities = exp(logSoftmax(logits, logits));
  if (isFloat(labels))
    return mul(sub(mul(probabilities, perRow(sum(labels, [1]), logits)), labels), perRow(f32(dy), logits));
  const rowScales = select(inBounds(labels, classes), f32(dy), 0);
  return mul(sub(probabilities, oneHotMask(labels, classes)), perRow(rowScales, logits));
}

export const softmaxes: Lowerings = {
  Softmax: ({ logits }: Inputs<'logits'>) => softmax(logits),
  SoftmaxCrossEntropy: crossEntropy,
  SoftmaxCrossEntropyGrad: crossEntropyGrad,
};
