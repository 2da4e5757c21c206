import { type Tensor, tf } from '../../engine/tf.ts';
import type { MetricName } from '../../program/define.ts';
import { type BuiltinLoss, builtinLoss, isLossName } from '../../program/loss-names.ts';
import { GraphError } from '../graph-error.ts';
import { oneHot, stockLoss } from './loss.ts';
import type { Term } from './objective.ts';

/** The prediction of one output, and the right answer. */
export interface Answer {
  /** It has the shape of the prediction. Or it has indices of classes, and lacks the last axis of the prediction. */
  y: Tensor;
  prediction: Tensor;
  /** The loss for which this output is trained. */
  loss: Term['fn'] | undefined;
  /** The tensor from which a loss is computed: logits for cross entropies, otherwise the prediction. */
  scoreFor: (loss: BuiltinLoss) => Tensor;
}

interface Share {
  sum: Tensor;
  count: Tensor;
}

type TopAccuracy = Extract<MetricName, `top${string}`>;

const isTop = (metric: MetricName): metric is TopAccuracy => metric.startsWith('top');

/** Computes a metric as a sum and a count, which can be added over batches. */
export function measured(metric: MetricName, answer: Answer): Share {
  if (isLossName(metric)) return meanLoss(builtinLoss(metric), answer);
  if (isTop(metric)) return shareOf(isAmongBest(metric, answer));
  if (metric === 'accuracy') return shareOf(isRight(answer));
  const { truth, found } = positives(answer);
  const right = tf.sum(tf.mul(truth, found));
  switch (metric) {
    case 'precision':
      return { sum: right, count: tf.sum(found) };
    case 'recall':
      return { sum: right, count: tf.sum(truth) };
    case 'f1Score':
      return { sum: tf.mul(2, right), count: tf.add(tf.sum(truth), tf.sum(found)) };
  }
}

function meanLoss(fn: BuiltinLoss, answer: Answer): Share {
  const { y, prediction, scoreFor } = answer;
  const target = isOfClasses(answer) && fn !== 'sparseSoftmaxCrossEntropy' ? oneHot(y, prediction) : y;
  const [samples = 1] = prediction.shape;
  const mean = stockLoss({ fn, output: 0, y: 0 }, target, scoreFor(fn), undefined);
  return { sum: tf.mul(mean, samples), count: tf.scalar(samples) };
}

const isOfClasses = ({ y, prediction }: Answer) => y.rank < prediction.rank;

/** The share of answers that are true. */
function shareOf(right: Tensor): Share {
  return { sum: tf.sum(tf.cast(right, 'float32')), count: tf.scalar(right.size) };
}

/** Losses whose labels are −1 and 1. */
const ofSigns: ReadonlySet<unknown> = new Set(['hinge', 'squaredHinge']);

type SoftmaxLoss = 'sparseSoftmaxCrossEntropy' | 'softmaxCrossEntropy';

const isSoftmax = (loss: Answer['loss']): loss is SoftmaxLoss =>
  loss === 'sparseSoftmaxCrossEntropy' || loss === 'softmaxCrossEntropy';

/** Whether each answer is right. With classes that is the likeliest class of a row, otherwise yes or no for each element. */
function isRight(answer: Answer): Tensor {
  const { y, prediction, loss } = answer;
  const isBinary = loss === 'sigmoidCrossEntropy' || ofSigns.has(loss) || prediction.shape.at(-1) === 1;
  if (isBinary && !isSoftmax(loss) && !isOfClasses(answer)) {
    const found = saysYes(answer);
    if (ofSigns.has(loss)) return tf.equal(isYes(answer), found);
    // An answer that is neither 0 nor 1, such as a price, is never right. So it is in Keras.
    return tf.equal(tf.cast(y, 'float32'), tf.cast(found, 'float32'));
  }
  return tf.equal(tf.argMax(prediction, -1), isOfClasses(answer) ? tf.cast(y, 'int32') : tf.argMax(y, -1));
}

const isYes = ({ y, loss }: Answer) => tf.greater(y, ofSigns.has(loss) ? 0 : 0.5);

/** Whether the model says yes for an element: its probability is above 0.5. */
function saysYes({ prediction, loss, scoreFor }: Answer): Tensor {
  if (loss === 'sigmoidCrossEntropy') return tf.greater(scoreFor(loss), 0);
  return tf.greater(prediction, ofSigns.has(loss) ? 0 : 0.5);
}

/** `truth` is 1 for each element whose right answer is yes, `found` for each element for which the model says yes. */
function positives(answer: Answer): { truth: Tensor; found: Tensor } {
  const { y, prediction, loss, scoreFor } = answer;
  const found = isSoftmax(loss) ? tf.greater(tf.softmax(scoreFor(loss)), 0.5) : saysYes(answer);
  const truth = isOfClasses(answer) ? oneHot(y, prediction) : tf.cast(isYes(answer), 'float32');
  return { truth, found: tf.cast(found, 'float32') };
}

/** Whether the right class is among the likeliest ones. The name of the metric says how many count. */
function isAmongBest(metric: TopAccuracy, answer: Answer): Tensor {
  const most = Number.parseInt(metric.slice('top'.length), 10);
  const { y, prediction } = answer;
  const classes = prediction.shape.at(-1) ?? 1;
  if (classes <= most) {
    const why = `validation.metrics has ${metric}, which says nothing where the model knows ${classes} classes`;
    throw new GraphError('unsupported', `${why}; use accuracy`);
  }
  const rows = isOfClasses(answer) ? oneHot(y, prediction) : y;
  const ofRight = tf.sum(tf.mul(rows, prediction), -1, true);
  return tf.less(tf.sum(tf.cast(tf.greater(prediction, ofRight), 'float32'), -1), most);
}
