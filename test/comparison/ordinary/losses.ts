import type { Tensor } from '../../../worker/engine/tf.ts';
import type { LossFunction } from '../../../worker/program/define.ts';
import { classes, oneHot, type Program, parity, perceptron, reals, samples, stack } from './parts.ts';

const regression = (loss: LossFunction): Program => ({
  model: perceptron(2),
  loss,
  ...samples(reals(4), reals(2), ['meanAbsoluteError']),
});
const binary = (loss: LossFunction): Program => ({
  model: perceptron(1, 'sigmoid'),
  loss,
  ...samples(reals(4), parity, ['accuracy', 'auc']),
});
const crossEntropy: LossFunction = (tf, y, logits) => tf.logSoftmax(logits).mul(y).sum(-1).mean().neg();
const scored = (y: (sample: number) => Float32Array, loss = crossEntropy): Program => ({
  model: perceptron(3),
  loss,
  ...samples(reals(4), y, ['accuracy']),
});
const embedded = (loss: LossFunction): Program => ({ model: perceptron(4), loss, ...samples(reals(4), classes(2)) });
const distances = (a: Tensor, b: Tensor) => a.expandDims(1).sub(b).square().sum(-1);

export const losses: Record<string, Program> = {
  'a Huber loss': regression((tf, y, p) => tf.losses.huberLoss(y, p)),
  'a quantile loss': regression((tf, y, p) => tf.maximum(y.sub(p).mul(0.9), y.sub(p).mul(-0.1)).mean()),
  'log-cosh': regression((_, y, p) => p.sub(y).cosh().log().mean()),
  'a Poisson loss': regression((_, y, p) => p.exp().sub(y.mul(p)).mean()),
  'a cosine loss': regression((tf, y, p) =>
    y
      .mul(p)
      .sum(-1)
      .div(tf.norm(y, 2, -1).mul(tf.norm(p, 2, -1)))
      .mean()
      .neg(),
  ),
  'a masked mean': regression((_, y, p) => {
    const known = y.greater(0.1).cast('float32');
    return { sum: y.sub(p).square().mul(known).sum(), count: known.sum() };
  }),
  'a maximum mean discrepancy': regression((_, y, p) => {
    const kernel = (a: Tensor, b: Tensor) => distances(a, b).neg().exp().mean();
    return kernel(p, p).sub(kernel(p, y).mul(2));
  }),
  'a focal loss': binary((_, y, p) => {
    const right = y.mul(p).add(y.neg().add(1).mul(p.neg().add(1)));
    return right.neg().add(1).square().mul(right.log()).mean().neg();
  }),
  'a Dice loss': binary((_, y, p) => y.mul(p).sum().mul(-2).div(y.sum().add(p.sum()).add(1))),
  'class weights': scored(oneHot(3), (tf, y, p) =>
    crossEntropy(tf, y.mul(tf.tensor1d([1, 2, 5])), p, undefined as never),
  ),
  'label smoothing': scored((sample) => oneHot(3)(sample).map((value) => 0.9 * value + 0.1 / 3)),
  'soft targets that do not sum to 1': scored(reals(3)),
  'targets of -1 and 1': scored(
    (sample) => oneHot(3)(sample).map((value) => 2 * value - 1),
    (_, y, p) => y.mul(p).neg().add(1).relu().mean(),
  ),
  'padded one-hot targets': {
    model: stack([2, 2], ({ layers }) => [layers.dense({ units: 3 })]),
    loss: crossEntropy,
    ...samples(reals(4), (sample) => Float32Array.of(...oneHot(3)(sample), 0, sample % 2, 0), ['accuracy']),
  },
  'several labels': {
    model: perceptron(3, 'sigmoid'),
    loss: 'sigmoidCrossEntropy',
    ...samples(reals(4), (sample) => reals(3)(sample).map(Math.round), ['accuracy', 'f1Score']),
  },
  InfoNCE: embedded((tf, _, p) => {
    const [a, b] = tf.split(p, 2, 1) as [Tensor, Tensor];
    return tf.losses.softmaxCrossEntropy(tf.eye(p.shape[0]), a.matMul(b, false, true));
  }),
  'distances of all pairs': embedded((tf, _, p) => {
    const [a, b] = tf.split(p, 2, 1) as [Tensor, Tensor];
    return tf.losses.softmaxCrossEntropy(tf.eye(p.shape[0]), distances(a, b).neg());
  }),
  'a batch-hard triplet loss': embedded((_, y, p) => {
    const same = y
      .reshape([-1, 1])
      .equal(y.reshape([1, -1]))
      .cast('float32');
    const all = distances(p, p);
    return all
      .mul(same)
      .max(1)
      .sub(all.add(same.mul(100)).min(1))
      .add(1)
      .relu()
      .mean();
  }),
};
