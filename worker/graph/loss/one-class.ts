import type { BatchData } from '../../program/define.ts';
import type { OneClassCheck } from '../graph.ts';

/** Describes the first row of `targets` that has two or more ones, if there is such a row. */
export function severalLabelsProblem({ metric, classes }: OneClassCheck, targets: BatchData): string | undefined {
  for (let start = 0; start + classes <= targets.length; start += classes) {
    const row = targets.subarray(start, start + classes);
    if (row.indexOf(1) === row.lastIndexOf(1)) continue;
    const problem = `validation.metrics has ${metric}, which takes the largest of the ${classes} outputs as the one class of a sample, but a row of y has several ones`;
    return `${problem}; for several labels per sample, give the last layer activation: 'sigmoid', and write the loss for probabilities; otherwise write the metric as a function`;
  }
  return undefined;
}
