import { type Tensor, tf } from '../../engine/tf.ts';
import type { MetricName } from '../../program/define.ts';
import { type BuiltinLoss, builtinLoss, isLossName } from '../../program/loss-names.ts';
import { GraphError } from '../graph-error.ts';
import { oneHot, stockLoss } from './loss.ts';
import type { Term } from './objective.ts';

/** The prediction and target of one output. */
export interface MetricInput {
  /** Has the prediction's shape, or that shape without the last axis if it holds class indices. */
  y: Tensor;
  prediction: Tensor;
  /** The loss for which this output is trained. */
  loss: Term['fn'] | undefined;
  /** Returns logits for a cross-entropy loss, otherwise the prediction. */
  scoreFor: (loss: BuiltinLoss) => Tensor;
}

interface Ratio {
  sum: Tensor;
  count: Tensor;
}

type TopAccuracy = Extract<MetricName, `top${string}`>;

const isTop = (metric: MetricName): metric is TopAccuracy => metric.startsWith('top');

/** Computes a metric as a sum and a count, so that it can be aggregated across batches. */
export function builtinMetric(metric: MetricName, input: MetricInput): Ratio {
  if (isLossName(metric)) return meanLoss(builtinLoss(metric), input);
  if (isTop(metric)) return fractionTrue(isInTopK(metric, input));
  if (metric === 'accuracy') return fractionTrue(isCorrect(input));
  const { truth, predicted } = positives(input);
  const correct = tf.sum(tf.mul(truth, predicted));
  switch (metric) {
    case 'precision':
      return { sum: correct, count: tf.sum(predicted) };
    case 'recall':
      return { sum: correct, count: tf.sum(truth) };
    case 'f1Score':
      return { sum: tf.mul(2, correct), count: tf.add(tf.sum(truth), tf.sum(predicted)) };
  }
}

function meanLoss(fn: BuiltinLoss, input: MetricInput): Ratio {
  const { y, prediction, scoreFor } = input;
  const target = hasSparseLabels(input) && fn !== 'sparseSoftmaxCrossEntropy' ? oneHot(y, prediction) : y;
  const [samples = 1] = prediction.shape;
  const mean = stockLoss({ fn, output: 0, y: 0 }, target, scoreFor(fn), undefined);
  return { sum: tf.mul(mean, samples), count: tf.scalar(samples) };
}

const hasSparseLabels = ({ y, prediction }: MetricInput) => y.rank < prediction.rank;

/** The fraction of elements that are true. */
function fractionTrue(correct: Tensor): Ratio {
  return { sum: tf.sum(tf.cast(correct, 'float32')), count: tf.scalar(correct.size) };
}

/** Losses whose labels are −1 and 1. */
const hingeLosses: ReadonlySet<unknown> = new Set(['hinge', 'squaredHinge']);

type SoftmaxLoss = 'sparseSoftmaxCrossEntropy' | 'softmaxCrossEntropy';

const isSoftmax = (loss: MetricInput['loss']): loss is SoftmaxLoss =>
  loss === 'sparseSoftmaxCrossEntropy' || loss === 'softmaxCrossEntropy';

/** Whether each prediction is correct: by argmax for multiclass outputs, by threshold for binary ones. */
function isCorrect(input: MetricInput): Tensor {
  const { y, prediction, loss } = input;
  const isBinary = loss === 'sigmoidCrossEntropy' || hingeLosses.has(loss) || prediction.shape.at(-1) === 1;
  if (isBinary && !isSoftmax(loss) && !hasSparseLabels(input)) {
    const predicted = predictsPositive(input);
    if (hingeLosses.has(loss)) return tf.equal(isPositive(input), predicted);
    // As in Keras, a target other than 0 or 1, such as a regression target, never matches.
    return tf.equal(tf.cast(y, 'float32'), tf.cast(predicted, 'float32'));
  }
  return tf.equal(tf.argMax(prediction, -1), hasSparseLabels(input) ? tf.cast(y, 'int32') : tf.argMax(y, -1));
}

const isPositive = ({ y, loss }: MetricInput) => tf.greater(y, hingeLosses.has(loss) ? 0 : 0.5);

/** Whether each element is predicted positive, that is, with a probability above 0.5. */
function predictsPositive({ prediction, loss, scoreFor }: MetricInput): Tensor {
  if (loss === 'sigmoidCrossEntropy') return tf.greater(scoreFor(loss), 0);
  return tf.greater(prediction, hingeLosses.has(loss) ? 0 : 0.5);
}

/** 0/1 masks of the actual and the predicted positives. */
function positives(input: MetricInput): { truth: Tensor; predicted: Tensor } {
  const { y, prediction, loss, scoreFor } = input;
  const predicted = isSoftmax(loss) ? tf.greater(tf.softmax(scoreFor(loss)), 0.5) : predictsPositive(input);
  const truth = hasSparseLabels(input) ? oneHot(y, prediction) : tf.cast(isPositive(input), 'float32');
  return { truth, predicted: tf.cast(predicted, 'float32') };
}

/** Whether the true class is among the top k predictions. k is parsed from the metric's name. */
function isInTopK(metric: TopAccuracy, input: MetricInput): Tensor {
  const k = Number.parseInt(metric.slice('top'.length), 10);
  const { y, prediction } = input;
  const classes = prediction.shape.at(-1) ?? 1;
  if (classes <= k) {
    const why = `validation.metrics has ${metric}, which is always 1 for a model with ${classes} classes`;
    throw new GraphError('unsupported', `${why}; use accuracy`);
  }
  const rows = hasSparseLabels(input) ? oneHot(y, prediction) : y;
  const ofRight = tf.sum(tf.mul(rows, prediction), -1, true);
  return tf.less(tf.sum(tf.cast(tf.greater(prediction, ofRight), 'float32'), -1), k);
}
