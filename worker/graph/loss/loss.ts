import { type Tensor, tf } from '../../engine/tf.ts';
import { asGraphError, GraphError } from '../../errors/graph-error.ts';
import type { LossFunction } from '../../program/define.ts';
import type { BuiltinLoss } from '../../program/loss-names.ts';
import { crossEntropies } from './cross-entropy.ts';
import { ignoredLabels, type Mask, maskedLabels, maskIgnored, unmaskedCount } from './masks.ts';
import { type Mean, maskedMean, parseMeans } from './mean.ts';
import type { Objective, Term } from './objective.ts';
import type { Padding } from './padding.ts';
import type { CustomLossCall, LossArguments } from './resized-traces.ts';

interface TermInput {
  y: Tensor | undefined;
  /** Logits for cross-entropy losses, otherwise the prediction. */
  scores: Tensor;
  /** One value per sample. */
  weight: Tensor | undefined;
  mask: Mask;
}

/** Computes the loss of one output as a list of mean values. Only a custom loss can return more than one value. */
export type LossOfTerm = (term: Term, input: TermInput) => Mean[];

interface LossInputs {
  scores: readonly Tensor[];
  masks: readonly Mask[];
  padding?: Padding | undefined;
  /** Called before each custom loss is evaluated. */
  onCustomLoss?: (call: CustomLossCall) => void;
}

/** Returns the weighted terms of the loss, without regularization. `fed[i]` is the tensor for `targets[i]`. */
export function lossTerms(
  { jointLoss, terms, targets }: Objective,
  fed: readonly Tensor[],
  inputs: LossInputs,
  ofTerm: LossOfTerm,
): Mean[] {
  const { scores, masks, padding } = inputs;
  const weight = targets.at(-1)?.part === 'sampleWeight' ? fed.at(-1) : undefined;
  if (jointLoss !== undefined) {
    const { y, prediction } = jointArguments(targets, fed, scores);
    return paddedLoss(jointLoss, { y, prediction, weight }, inputs);
  }
  return terms.flatMap((term) => {
    const y = term.y === undefined ? undefined : fed[term.y];
    const prediction = scores[term.output] as Tensor;
    const mask = y && maskIgnored(masks[term.output], y, term.ignoreIndex);
    const means =
      typeof term.fn === 'function'
        ? paddedLoss(term.fn, { y, prediction, weight }, inputs)
        : ofTerm(term, { y, scores: prediction, weight, mask: padding?.extend(mask) ?? mask });
    return means.map((mean) => scaled(mean, term.weight));
  });
}

function paddedLoss(fn: LossFunction, given: LossArguments, { padding, onCustomLoss }: LossInputs): Mean[] {
  const loss = ({ y, prediction, weight }: LossArguments) => customLoss(fn, y, prediction, weight);
  onCustomLoss?.({ loss, given });
  return padding === undefined ? loss(given) : padding.customLoss({ loss, given });
}

/** Builds the arguments `y` and `prediction` for a loss or metric function that receives all outputs at once. */
export function jointArguments(targets: Objective['targets'], fed: readonly Tensor[], predictions: readonly Tensor[]) {
  const named = targets.flatMap(({ part, name }, at) => (part === 'y' ? [[name, fed[at]] as const] : []));
  const isSingle = named.length === 1 && named[0]?.[0] === 'y';
  const y = isSingle ? fed[0] : Object.fromEntries(named);
  return {
    y: named.length === 0 ? undefined : y,
    prediction: predictions.length === 1 ? predictions[0] : predictions,
  };
}

function scaled(mean: Mean, factor = 1): Mean {
  if (factor === 1) return mean;
  return mean instanceof tf.Tensor ? tf.mul(mean, factor) : { ...mean, sum: tf.mul(mean.sum, factor) };
}

export const fusedLoss: LossOfTerm = (term, input) => {
  const { scores, weight, mask } = input;
  const isSoftmax = term.fn === 'softmaxCrossEntropy' || term.fn === 'sparseSoftmaxCrossEntropy';
  if (!isSoftmax || input.y === undefined) return stockLoss(term, input);
  const y = mask !== undefined && input.y.dtype === 'int32' ? maskedLabels(input.y, mask) : input.y;
  const factor = factorOf(term, y, scores, weight);
  const isPlain = factor === undefined && (term.labelSmoothing ?? 0) === 0;
  // The fused kernel does not accept sample weights. Multiplying the labels by the weights has the same effect.
  const labels = isPlain
    ? input.y
    : tf.mul(smoothed(term, oneHot(y, scores)), factor === undefined ? 1 : tf.expandDims(factor, -1));
  const losses = crossEntropies(tf, scores, ignoredLabels(labels, mask));
  return [mask === undefined ? tf.mean(losses) : { sum: tf.sum(losses), count: unmaskedCount(losses.size, mask) }];
};

export const stockLoss: LossOfTerm = (term, { y, scores, weight, mask }) => {
  if (typeof term.fn === 'function') return customLoss(term.fn, y, scores, weight);
  const targets = y as Tensor;
  const losses = lossesByName[term.fn](targets, scores, term);
  const factor = factorOf(term, targets, scores, weight);
  const weighted = factor === undefined ? losses : tf.mul(losses, factor);
  return [mask === undefined ? tf.losses.computeWeightedLoss(weighted) : maskedMean(weighted, mask)];
};

type Losses = (y: Tensor, prediction: Tensor, term: Term) => Tensor;

const none = tf.Reduction.NONE;
const small = 1e-7;
const positive = (x: Tensor) => tf.clipByValue(x, small, Number.MAX_VALUE);
/** Maps a label of 0 to −1 for the hinge losses, as in Keras. Otherwise negative samples would have no gradient. */
const signs = (y: Tensor) => tf.sub(y, tf.cast(tf.equal(y, 0), 'float32'));
const margins: Losses = (y, p) => tf.relu(tf.sub(1, tf.mul(signs(y), p)));
const directionOf = (x: Tensor) => tf.div(x, tf.sqrt(tf.maximum(tf.sum(tf.square(x), -1, true), small)));

/** The unreduced losses. A loss in `rowwiseLosses` gives one value per row, and any other loss one per element. */
const lossesByName: Readonly<Record<BuiltinLoss, Losses>> = {
  softmaxCrossEntropy: (y, p, term) => tf.losses.softmaxCrossEntropy(smoothed(term, y), p, undefined, 0, none),
  sparseSoftmaxCrossEntropy: (y, p, term) =>
    tf.losses.softmaxCrossEntropy(smoothed(term, oneHot(y, p)), p, undefined, 0, none),
  sigmoidCrossEntropy: (y, p, { labelSmoothing }) =>
    tf.losses.sigmoidCrossEntropy(y, p, undefined, labelSmoothing, none),
  meanSquaredError: (y, p) => tf.losses.meanSquaredError(y, p, undefined, none),
  meanAbsoluteError: (y, p) => tf.losses.absoluteDifference(y, p, undefined, none),
  meanAbsolutePercentageError: (y, p) => tf.mul(100, tf.abs(tf.div(tf.sub(y, p), positive(tf.abs(y))))),
  meanSquaredLogarithmicError: (y, p) =>
    tf.squaredDifference(tf.log(tf.add(1, positive(p))), tf.log(tf.add(1, positive(y)))),
  huber: (y, p) => tf.losses.huberLoss(y, p, undefined, 1, none),
  logCosh: (y, p) => {
    const off = tf.sub(p, y);
    return tf.sub(tf.add(off, tf.softplus(tf.mul(off, -2))), Math.log(2));
  },
  hinge: margins,
  squaredHinge: (y, p, term) => tf.square(margins(y, p, term)),
  categoricalHinge: (y, p) => {
    const best = tf.max(tf.mul(tf.sub(1, y), p), -1);
    return tf.relu(tf.add(1, tf.sub(best, tf.sum(tf.mul(y, p), -1))));
  },
  kullbackLeiblerDivergence: (y, p) => {
    const share = (x: Tensor) => tf.clipByValue(x, small, 1);
    return tf.sum(tf.mul(y, tf.log(tf.div(share(y), share(p)))), -1);
  },
  poisson: (y, p) => tf.sub(p, tf.mul(y, tf.log(tf.add(p, small)))),
  cosineProximity: (y, p) => tf.neg(tf.sum(tf.mul(directionOf(y), directionOf(p)), -1)),
  cosineDistance: (y, p) => tf.sub(1, tf.sum(tf.mul(y, p), -1)),
};

/** Converts class indices to one-hot rows. Float labels are returned unchanged. */
export function oneHot(y: Tensor, scores: Tensor): Tensor {
  return y.dtype === 'int32' ? tf.cast(tf.oneHot(y, scores.shape.at(-1) as number), 'float32') : y;
}

function smoothed({ labelSmoothing = 0 }: Term, rows: Tensor): Tensor {
  if (labelSmoothing === 0) return rows;
  return tf.add(tf.mul(rows, 1 - labelSmoothing), labelSmoothing / (rows.shape.at(-1) as number));
}

/** Sample weight times class weight, or undefined if neither is set. */
function factorOf(
  { fn, classWeight }: Term,
  y: Tensor,
  scores: Tensor,
  weight: Tensor | undefined,
): Tensor | undefined {
  const ofClass = classWeight === undefined ? undefined : classFactors(classWeight, fn, y, scores);
  if (weight === undefined) return ofClass;
  const axes = ofClass?.rank ?? scores.rank - Number(typeof fn === 'string' && rowwiseLosses.has(fn));
  const ofSample = tf.reshape(weight, [-1, ...Array.from({ length: axes - 1 }, () => 1)]);
  return ofClass === undefined ? ofSample : tf.mul(ofClass, ofSample);
}

const rowwiseLosses: ReadonlySet<BuiltinLoss> = new Set([
  'softmaxCrossEntropy',
  'sparseSoftmaxCrossEntropy',
  'categoricalHinge',
  'kullbackLeiblerDivergence',
  'cosineProximity',
  'cosineDistance',
]);

function classFactors(given: NonNullable<Term['classWeight']>, fn: Term['fn'], y: Tensor, scores: Tensor): Tensor {
  if (fn === 'sigmoidCrossEntropy') {
    const no = given[0] ?? 1;
    const yes = given[1] ?? 1;
    return tf.add(tf.mul(y, yes - no), no);
  }
  const factors = Array.from({ length: scores.shape.at(-1) as number }, (_, index) => given[index] ?? 1);
  return tf.sum(tf.mul(oneHot(y, scores), tf.tensor1d(factors)), -1);
}

/** Calls a user-defined loss. Throws {@link GraphError} if it fails or its result is invalid. */
function customLoss(loss: LossFunction, y: unknown, prediction: unknown, weight: Tensor | undefined): Mean[] {
  if (weight !== undefined && loss.length > 0 && loss.length < 4) {
    throw new GraphError(
      'unsupported',
      'batches have sample weights, but the loss function ignores them; give it a fourth parameter, weight, of shape [n], reduce the losses to that shape, and multiply them by it',
    );
  }
  let returned: unknown;
  try {
    returned = loss(tf, y as Tensor, prediction as Tensor, weight as Tensor);
  } catch (error) {
    throw asGraphError(`loss, whose y ${describeShape(y)},`, error, signatureAdvice(loss));
  }
  return parseMeans('loss', returned);
}

/**
 * If a loss or metric function appears to take (y, prediction) as in Keras, returns a hint to add `tf` as the first
 * parameter. Otherwise returns an empty string.
 */
export function signatureAdvice(called: { name: string; length: number }): string {
  if (called.length > 2) return '';
  const stock = Object.keys(tf.losses).find((name) => called.name === `${name}__op`);
  return stock === undefined
    ? '; write it as (tf, y, prediction) => …'
    : `; write (tf, y, prediction) => tf.losses.${stock}(y, prediction)`;
}

function describeShape(y: unknown): string {
  if (y === undefined) return 'is missing from the batches';
  if (y instanceof tf.Tensor) return `has shape [${y.shape.join(', ')}] and type ${y.dtype}`;
  const parts = Object.entries(y as Readonly<Record<string, Tensor>>);
  return `is { ${parts.map(([name, { shape }]) => `${name}: [${shape.join(', ')}]`).join(', ')} }`;
}
