import type { ProblemType } from '../../program/pretrained.ts';
import type { Outcome } from './row-result.ts';

/* Computes a row's outcome from the model's outputs, by the formulas of the built-in programs' losses. */

/** With more classes, a row has the scores of only the most likely ones. A thousand would take 30 KB per row. */
const maxScores = 20;

export const sumOf = (values: Float32Array | readonly number[]): number =>
  (values as readonly number[]).reduce((sum, value) => sum + value, 0);

const softplus = (x: number) => Math.max(x, 0) + Math.log1p(Math.exp(-Math.abs(x)));
const sigmoid = (x: number) => 1 / (1 + Math.exp(-x));

function scoresOf(classes: readonly string[], probabilities: readonly number[]): Record<string, number> {
  const all = [...classes.keys()];
  const kept = all.length > maxScores ? all.sort((a, b) => probabilities[b]! - probabilities[a]!) : all;
  return Object.fromEntries(
    kept.slice(0, maxScores).map((at) => [classes[at], Number(probabilities[at]!.toPrecision(6))]),
  );
}

/** @param label the index of the true class */
export function classOutcome(classes: readonly string[], label: number, logits: Float32Array): Outcome {
  const highest = logits.reduce((a, b) => Math.max(a, b));
  const exponentials = Array.from(logits, (logit) => Math.exp(logit - highest));
  const total = sumOf(exponentials);
  const probabilities = exponentials.map((each) => each / total);
  return {
    kind: 'class',
    label: classes[label]!,
    prediction: classes[logits.indexOf(highest)]!,
    scores: scoresOf(classes, probabilities),
    loss: Math.log(total) + highest - logits[label]!,
  };
}

export interface Head {
  problemType: ProblemType;
  /** The name of each output. */
  outputs: readonly string[];
}

/** @param target a class index, or a number for each output */
export function classifierOutcome({ problemType, outputs }: Head, target: number[], logits: Float32Array): Outcome {
  if (problemType === 'single_label_classification') return classOutcome(outputs, target[0]!, logits);
  const values = Array.from(logits);
  const meanOf = (lossOf: (value: number, wanted: number) => number) =>
    sumOf(values.map((value, at) => lossOf(value, target[at]!))) / values.length;
  if (problemType === 'regression') {
    const loss = meanOf((value, wanted) => (value - wanted) ** 2);
    if (values.length > 1) return { kind: 'regression', label: target, prediction: values, loss };
    return { kind: 'regression', label: target[0]!, prediction: values[0]!, loss };
  }
  const loss = meanOf((logit, wanted) => softplus(logit) - wanted * logit);
  if (values.length === 1)
    return { kind: 'binary', label: target[0]!, prediction: values[0]! > 0 ? 1 : 0, score: sigmoid(values[0]!), loss };
  return {
    kind: 'labels',
    label: outputs.filter((_, at) => target[at]! > 0.5),
    prediction: outputs.filter((_, at) => values[at]! > 0),
    scores: scoresOf(outputs, values.map(sigmoid)),
    loss,
  };
}

/** The Bradley–Terry loss. Only a reward model has a `margin`, and a penalty on rewards that are not centered. */
export function pairOutcome(chosenReward: number, rejectedReward: number, { margin = 0, centering = 0 } = {}): Outcome {
  const loss = softplus(margin - (chosenReward - rejectedReward)) + centering * (chosenReward + rejectedReward) ** 2;
  return { kind: 'pair', chosenReward, rejectedReward, loss };
}
