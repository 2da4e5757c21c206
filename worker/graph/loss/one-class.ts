import type { BatchData } from '../../program/define.ts';
import type { OneClassCheck } from '../graph.ts';

/** Label smoothing and mixup give rows whose float32 sum is only close to 1. */
const tolerance = 0.01;

/** Describes the first row of `targets` that does not sum to 1, if there is one. */
export function severalLabelsProblem(
  { metric, classes, allowsEmptyRows }: OneClassCheck,
  targets: BatchData,
): string | undefined {
  for (let start = 0; start + classes <= targets.length; start += classes) {
    let sum = 0;
    for (let at = start; at < start + classes; at++) sum += targets[at]!;
    if (Math.abs(sum - 1) <= tolerance || (sum === 0 && allowsEmptyRows)) continue;
    const problem = `validation.metrics has ${metric}, which takes the largest of the ${classes} outputs as the one class of a sample, but a row of y sums to ${Number(sum.toPrecision(3))} instead of 1`;
    return `${problem}; for several labels per sample, give the last layer activation: 'sigmoid', and write the loss for probabilities; otherwise write the metric as a function`;
  }
  return undefined;
}
