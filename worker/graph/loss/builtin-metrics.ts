import { type Tensor, tf } from '../../engine/tf.ts';
import { GraphError } from '../../errors/graph-error.ts';
import type { MetricName } from '../../program/define.ts';
import { type BuiltinLoss, builtinLoss, isLossName, isRegressionLoss } from '../../program/loss-names.ts';
import type { OneClassCheck } from '../graph.ts';
import { fusedLoss, oneHot } from './loss.ts';
import { type Mask, masked, maskedLabels, maskIgnored } from './masks.ts';
import { type Mean, maskedMean, toRatio } from './mean.ts';
import { defaultIgnoreIndex, type Term } from './objective.ts';
import { aucBinScale, aucBins, type Formula } from './statistics.ts';

export interface MetricInput {
  /** The targets, in the shape of `prediction`. If the targets are class indices, the last axis is omitted. */
  y: Tensor;
  prediction: Tensor;
  mask: Mask;
  /** The loss term that trains this output. */
  term: Term | undefined;
  endsWithSigmoid: boolean;
  endsWithSoftmax: boolean;
  /** Returns logits for a cross-entropy loss, otherwise the prediction. */
  scoreFor: (loss: BuiltinLoss) => Tensor;
  /** Has the rows of `y` checked in each batch. */
  requireOneClass: (y: Tensor, check: OneClassCheck) => void;
}

/** A metric's statistics for one batch, which can be summed over batches. {@link Formula} describes `sums`. */
export interface Statistics {
  formula: Formula;
  sums: Tensor;
}

type TopAccuracy = Extract<MetricName, `top${string}`>;

const isTop = (metric: MetricName): metric is TopAccuracy => metric.startsWith('top');
const macroFormulas = { macroPrecision: 'precision', macroRecall: 'recall', macroF1Score: 'f1Score' } as const;

export function builtinMetric(metric: MetricName, given: MetricInput): Statistics {
  const input = withoutIgnoredLabels(given);
  const [samples = 1] = input.prediction.shape;
  if (isLossName(metric)) return meanStatistics(meanLoss(builtinLoss(metric), input), samples);
  if (metric === 'pearsonCorrelation') return { formula: 'correlation', sums: moments(input) };
  if (isRegressionLoss(input.term?.fn) && !input.endsWithSigmoid && !input.endsWithSoftmax) {
    const why = `validation.metrics has ${metric}, which needs classes, but ${String(input.term?.fn)} without a final sigmoid or softmax is a regression`;
    throw new GraphError('unsupported', `${why}; use meanAbsoluteError, or with several outputs, a list for each`);
  }
  checkCustomLossOutput(metric, input);
  if (isTop(metric)) return meanStatistics([maskedMean(isInTopK(metric, input), input.mask)], samples);
  switch (metric) {
    case 'accuracy':
      return meanStatistics([maskedMean(isCorrect(input), input.mask)], samples);
    case 'perplexity': {
      const loss = isBinary(input) ? 'sigmoidCrossEntropy' : 'sparseSoftmaxCrossEntropy';
      return { ...meanStatistics(meanLoss(loss, input), samples), formula: metric };
    }
    case 'precision':
    case 'recall':
    case 'f1Score':
      return { formula: metric, sums: defaultCounts(input) };
    case 'macroPrecision':
    case 'macroRecall':
    case 'macroF1Score':
      return { formula: macroFormulas[metric], sums: macroCounts(input) };
    case 'auc':
      return { formula: metric, sums: scoreHistograms(input) };
    case 'confusionMatrix':
      return { formula: metric, sums: confusionMatrix(input) };
  }
}

/** Only a built-in loss or a final activation says how to read an output. Throws {@link GraphError} without one. */
function checkCustomLossOutput(metric: MetricName, input: MetricInput): void {
  const { term, endsWithSigmoid, endsWithSoftmax } = input;
  if (typeof term?.fn === 'string') return;
  if (endsWithSigmoid || endsWithSoftmax) {
    if (term?.fromLogits !== true) return;
    const problem = `the loss has fromLogits: true, but the model ends with a ${endsWithSigmoid ? 'sigmoid' : 'softmax'} and predicts probabilities`;
    throw new GraphError('unsupported', `${problem}; remove either fromLogits or the activation`);
  }
  if (hasSparseLabels(input)) return;
  const classes = classCount(input);
  if (classes > 1) return input.requireOneClass(input.y, { metric, classes });
  const needsThreshold = metric !== 'auc' && metric !== 'perplexity' && !isTop(metric);
  if (!needsThreshold || term?.fromLogits !== undefined) return;
  const problem = `validation.metrics has ${metric}, which needs a threshold, but the loss is a function and the output has no sigmoid`;
  // A function that receives all outputs at once has no options.
  const advice =
    term === undefined
      ? "give the output layer activation: 'sigmoid', and write the loss for probabilities"
      : 'for logits, which are cut at 0, write loss: { fn: …, fromLogits: true }; for probabilities, which are cut at 0.5, write fromLogits: false';
  throw new GraphError('unsupported', `${problem}; ${advice}`);
}

export function meanStatistics(terms: readonly Mean[], samples: number): Statistics {
  const numbers = terms.map((term) => toRatio(term, samples)).flatMap(({ sum, count }) => [sum, count]);
  return { formula: 'mean', sums: tf.reshape(tf.stack(numbers), [-1, 2]) };
}

const hasSparseLabels = ({ y, prediction }: MetricInput) => y.rank < prediction.rank;
const classCount = ({ prediction }: MetricInput) => prediction.shape.at(-1) ?? 1;
const labelsOf = (input: MetricInput) => (hasSparseLabels(input) ? input.y : tf.argMax(input.y, -1));
const float = (x: Tensor) => tf.cast(x, 'float32');

/** Masks out labels that equal `ignoreIndex`, and replaces them with a valid class index. */
function withoutIgnoredLabels(input: MetricInput): MetricInput {
  if (!hasSparseLabels(input)) return input;
  const { term, prediction } = input;
  const labels = tf.reshape(input.y, prediction.shape.slice(0, -1));
  const mask = maskIgnored(input.mask, labels, typeof term?.fn === 'string' ? term.ignoreIndex : defaultIgnoreIndex);
  return { ...input, mask, y: maskedLabels(labels, mask) };
}

function meanLoss(fn: BuiltinLoss, input: MetricInput): Mean[] {
  const { y, prediction, mask, scoreFor } = input;
  const sparse = fn === 'sparseSoftmaxCrossEntropy' ? y : undefined;
  const target = hasSparseLabels(input) ? (sparse ?? oneHot(y, prediction)) : float(y);
  return fusedLoss({ fn, output: 0, y: 0 }, { y: target, scores: scoreFor(fn), weight: undefined, mask });
}

const centerBits = 6;

/**
 * The sums from which the correlation of each output with its target follows. The shape is `[outputs, 12]`. A float32
 * sum of squares would lose the variance of values that are far from 0, such as years. So each value is split into a
 * center with few digits, whose products are exact, and a small rest. Each sum has one column for either part.
 */
function moments(input: MetricInput): Tensor {
  if (hasSparseLabels(input))
    throw new GraphError(
      'unsupported',
      'validation.metrics has pearsonCorrelation, but the targets are classes; use accuracy',
    );
  const sum = (values: Tensor) => tf.sum(tf.reshape(masked(values, input.mask), [-1, classCount(input)]), 0);
  const count = sum(tf.ones(input.prediction.shape));
  const split = (values: Tensor) => {
    const mean = tf.div(sum(values), tf.maximum(count, 1));
    const exponent = tf.floor(tf.div(tf.log(tf.add(tf.abs(mean), 1e-9)), Math.LN2));
    const step = tf.pow(2, tf.sub(exponent, centerBits));
    const center = tf.mul(tf.round(tf.div(mean, step)), step);
    return { center, rest: tf.sub(values, center) };
  };
  const one = { center: tf.scalar(1), rest: tf.zeros(input.prediction.shape) };
  const x = split(input.prediction);
  const y = split(float(input.y));
  const product = (a: typeof x, b: typeof x) => [
    tf.mul(count, tf.mul(a.center, b.center)),
    sum(tf.add(tf.mul(a.rest, tf.add(b.center, b.rest)), tf.mul(a.center, b.rest))),
  ];
  return tf.stack(
    [product(one, one), product(x, one), product(y, one), product(x, x), product(y, y), product(x, y)].flat(),
    1,
  );
}

const isHinge = ({ term }: MetricInput) => term?.fn === 'hinge' || term?.fn === 'squaredHinge';

/** Whether each output value is an independent yes/no prediction, instead of the score of one class among several. */
function isBinary(input: MetricInput): boolean {
  if (hasSparseLabels(input)) return false;
  const { term, endsWithSigmoid } = input;
  return term?.fn === 'sigmoidCrossEntropy' || endsWithSigmoid || isHinge(input) || classCount(input) === 1;
}

/** Whether each prediction is correct: by argmax for multiclass outputs, by threshold for binary ones. */
function isCorrect(input: MetricInput): Tensor {
  if (!isBinary(input)) return tf.equal(tf.argMax(input.prediction, -1), labelsOf(input));
  // As in Keras, a target other than 0 or 1 never matches.
  return tf.equal(isHinge(input) ? actualPositives(input) : float(input.y), predictedPositives(input));
}

const actualPositives = (input: MetricInput) => float(tf.greater(float(input.y), isHinge(input) ? 0 : 0.5));
const predictedPositives = (input: MetricInput) => float(tf.greater(binaryScores(input), 0));

/** Returns the scores of a binary output, shifted so that a score above 0 predicts the positive class. */
function binaryScores(input: MetricInput): Tensor {
  const { prediction, term, endsWithSigmoid, scoreFor } = input;
  if (isHinge(input) || (typeof term?.fn === 'function' && term.fromLogits === true)) return prediction;
  return term?.fn === 'sigmoidCrossEntropy' || endsWithSigmoid
    ? scoreFor('sigmoidCrossEntropy')
    : tf.sub(prediction, 0.5);
}

/**
 * Returns the counts that precision, recall and F1 are computed from. For binary predictions, the counts are summed
 * over all labels. For a classifier with two classes, only the counts of class 1 are returned.
 */
function defaultCounts(input: MetricInput): Tensor {
  if (isBinary(input)) return binaryCounts(actualPositives(input), predictedPositives(input), input.mask, 1);
  const counts = multiclassCounts(input);
  return classCount(input) === 2 ? tf.slice(counts, [1, 0]) : counts;
}

function macroCounts(input: MetricInput): Tensor {
  if (!isBinary(input)) return multiclassCounts(input);
  const actual = actualPositives(input);
  const predicted = predictedPositives(input);
  const counts = binaryCounts(actual, predicted, input.mask, classCount(input));
  if (classCount(input) > 1) return counts;
  // A single binary output has two classes, so add the counts of the negative class.
  return tf.concat([binaryCounts(tf.sub(1, actual), tf.sub(1, predicted), input.mask, 1), counts]);
}

/** Counts true positives, predicted positives and actual positives. The shape is `[labels, 3]`. */
function binaryCounts(actual: Tensor, predicted: Tensor, mask: Mask, labels: number): Tensor {
  const count = (positives: Tensor) => tf.sum(tf.reshape(masked(positives, mask), [-1, labels]), 0);
  return tf.stack([tf.mul(actual, predicted), predicted, actual].map(count), 1);
}

/** Counts true positives, predicted positives and actual positives. The shape is `[classes, 3]`. */
function multiclassCounts(input: MetricInput): Tensor {
  const actual = labelsOf(input);
  const predicted = tf.argMax(input.prediction, -1);
  const count = (classes: Tensor, weights = tf.ones(classes.shape)) =>
    histogram(classes, masked(weights, input.mask), classCount(input));
  return tf.stack([count(actual, float(tf.equal(actual, predicted))), count(predicted), count(actual)], 1);
}

/**
 * The maximum number of classes in a confusion matrix, to keep it readable. Any classes beyond the limit are counted in
 * the last row and column.
 */
const maxMatrixClasses = 50;

/** Counts by actual and predicted class. Binary decisions are pooled into a 2 × 2 matrix. */
function confusionMatrix(input: MetricInput): Tensor {
  const [size, actual, predicted] = isBinary(input)
    ? [2, actualPositives(input), predictedPositives(input)]
    : [Math.min(classCount(input), maxMatrixClasses), labelsOf(input), tf.argMax(input.prediction, -1)];
  const clamp = (classes: Tensor) => tf.minimum(float(classes), size - 1);
  const cells = tf.cast(tf.add(tf.mul(clamp(actual), size), clamp(predicted)), 'int32');
  return tf.reshape(histogram(cells, masked(tf.ones(cells.shape), input.mask), size * size), [size, size]);
}

function histogram(bins: Tensor, weights: Tensor, size: number): Tensor {
  return tf.unsortedSegmentSum(tf.reshape(weights, [-1]), tf.reshape(bins, [-1]) as never, size);
}

/**
 * Returns two histograms of scores for each class, with the shape `[classes, 2 × bins]`. The first half of a row counts
 * the negative samples, and the second half counts the positive samples.
 */
function scoreHistograms(input: MetricInput): Tensor {
  const classes = classCount(input);
  const bins = Math.min(aucBins.max, Math.floor(aucBins.total / classes));
  if (bins < aucBins.min) {
    const why = `validation.metrics has auc, which supports ${aucBins.total / aucBins.min} classes, not ${classes}`;
    throw new GraphError('unsupported', `${why}; use macroF1Score`);
  }
  const [scores, actual] = isBinary(input)
    ? [binaryScores(input), actualPositives(input)]
    : [logOdds(input.scoreFor('softmaxCrossEntropy')), oneHot(labelsOf(input), input.prediction)];
  // Bin by the softsign of the log-odds. Binning by probability would put all scores of a rare class in one bin.
  const finite = tf.clipByValue(scores, -1e5, 1e5);
  const softsign = tf.div(finite, tf.add(tf.abs(finite), aucBinScale));
  const bin = tf.floor(tf.mul(tf.add(softsign, 1), bins / 2));
  const rowStarts = tf.tensor1d(Array.from({ length: classes }, (_, row) => 2 * bins * row));
  const index = tf.cast(tf.add(tf.add(bin, tf.mul(actual, bins)), rowStarts), 'int32');
  return tf.reshape(histogram(index, masked(tf.ones(index.shape), input.mask), 2 * bins * classes), [classes, -1]);
}

/**
 * Computes log(p / (1 − p)) for each class. For the most likely class, subtracting p from 1 would lose precision, so
 * 1 − p is computed as the sum of the other classes' probabilities.
 */
function logOdds(logits: Tensor): Tensor {
  const logP = tf.logSoftmax(logits);
  const p = tf.exp(logP);
  const isFirst = oneHot(tf.argMax(logits, -1), logits);
  const isOther = tf.sub(1, isFirst);
  const rest = tf.add(tf.mul(isFirst, tf.sum(tf.mul(p, isOther), -1, true)), tf.mul(isOther, tf.sub(1, p)));
  return tf.sub(logP, tf.log(rest));
}

/** Whether the true class is among the top k predictions. As in argmax, the lower class index wins a tie. */
function isInTopK(metric: TopAccuracy, input: MetricInput): Tensor {
  const k = Number.parseInt(metric.slice('top'.length), 10);
  const { prediction } = input;
  const classes = classCount(input);
  if (classes <= k) {
    const why = `validation.metrics has ${metric}, which is always 1 for a model with ${classes} classes`;
    throw new GraphError('unsupported', `${why}; use accuracy`);
  }
  const labels = labelsOf(input);
  const labelScore = tf.sum(tf.mul(oneHot(labels, prediction), prediction), -1, true);
  const indices = tf.tensor1d(Array.from({ length: classes }, (_, index) => index));
  const winsTie = tf.logicalAnd(tf.equal(prediction, labelScore), tf.less(indices, tf.expandDims(float(labels), -1)));
  return tf.less(tf.sum(float(tf.logicalOr(tf.greater(prediction, labelScore), winsTie)), -1), k);
}
