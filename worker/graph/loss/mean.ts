import { type Tensor, tf } from '../../engine/tf.ts';
import { GraphError } from '../../errors/graph-error.ts';
import { textOf } from '../../errors/program-error.ts';
import { dependentsOf, type Graph, type LossScaleFeed } from '../graph.ts';
import type { Recording } from '../recording.ts';
import { type Mask, masked, unmaskedCount } from './masks.ts';

/** A mean as two float32 scalars. Both are summed over the global batch, and then `sum` is divided by `count`. */
export interface Ratio {
  sum: Tensor;
  count: Tensor;
}

/** A loss term or metric of one batch: a scalar mean if all samples count equally, otherwise a ratio. */
export type Mean = Tensor | Ratio;

export function maskedMean(values: Tensor, mask: Mask): Ratio {
  return { sum: tf.sum(masked(tf.cast(values, 'float32'), mask)), count: unmaskedCount(values.size, mask) };
}

/** Converts a scalar mean to a ratio whose count is the batch size. */
export function toRatio(mean: Mean, samples: number): Ratio {
  if (!(mean instanceof tf.Tensor)) return mean;
  return { sum: tf.mul(tf.cast(mean, 'float32'), samples), count: tf.scalar(samples) };
}

/** Returns `sum / count` for this rank's batch alone. If `count` is 0, returns 0. */
export function divideLocally({ sum, count }: Ratio): Tensor {
  const isEmpty = tf.cast(tf.equal(count, 0), 'float32');
  return tf.div(tf.mul(sum, tf.sub(1, isEmpty)), tf.add(count, isEmpty));
}

export function sumOfMeans(means: readonly Mean[], normalize: (ratio: Ratio) => Tensor): Tensor {
  return means
    .map((mean) => (mean instanceof tf.Tensor ? mean : normalize(mean)))
    .reduce((total, mean) => tf.add(total, mean));
}

export interface NormalizedLoss {
  loss: Tensor;
  scales: LossScaleFeed[];
  /** This batch's denominator for each loss term that has an entry in `scales`. Undefined if `scales` is empty. */
  counts: Tensor | undefined;
}

/**
 * Adds up the terms of the training loss. Each term is a sum divided by a count, such as the number of labeled tokens.
 * If the count varies with the batch, the divisor must be the count over all ranks. The sum is then multiplied by a
 * scale that the trainer supplies before each step; see step/micro-batches.ts. This rank's own count is used instead if
 * the count is constant, or if it depends on weights or randomness and so cannot be known before the step.
 */
export function normalizeLoss(recording: Recording, terms: readonly Mean[], feeds: Graph['feeds']): NormalizedLoss {
  const scales: LossScaleFeed[] = [];
  const counts: Tensor[] = [];
  const loss = sumOfMeans(terms, (ratio) => {
    const count = recording.valueOf(ratio.count);
    const { nodes, weights, randomInputs } = recording;
    const isKnownAhead = !dependentsOf(nodes, [...weights, ...randomInputs]).has(count);
    if (!isKnownAhead || !dependentsOf(nodes, feeds).has(count)) return divideLocally(ratio);
    const scale = recording.feed([], 'float32');
    scales.push({ part: 'lossScale', name: `lossScale${scales.length}`, value: recording.valueOf(scale) });
    counts.push(ratio.count);
    return tf.mul(ratio.sum, scale);
  });
  return { loss, scales, counts: counts.length === 0 ? undefined : tf.stack(counts) };
}

/**
 * Checks the result of a custom loss or metric and returns its terms.
 * @throws GraphError unless the result is a term or a list of terms. A term is a scalar or `{ sum, count }`.
 */
export function parseMeans(what: string, returned: unknown): Mean[] {
  const terms: unknown[] = Array.isArray(returned) && returned.length > 0 ? returned : [returned];
  return terms.map((term) => {
    const isRatio = term instanceof Object && !(term instanceof tf.Tensor) && ('sum' in term || 'count' in term);
    if (!isRatio) return scalarOf(what, term, 'mean');
    const { sum, count } = term as { sum?: unknown; count?: unknown };
    const part = (name: string, value: unknown) =>
      tf.cast(scalarOf(`${what}, as its ${name},`, value, 'sum'), 'float32');
    return { sum: part('sum', sum), count: typeof count === 'number' ? tf.scalar(count) : part('count', count) };
  });
}

function scalarOf(what: string, returned: unknown, reduction: 'mean' | 'sum'): Tensor {
  if (!(returned instanceof tf.Tensor))
    throw new GraphError('modelFailed', `${what} must return a tensor that holds one number, not ${textOf(returned)}`);
  if (returned.size === 1) return tf.reshape(returned, []);
  const problem = `${what} must be one number; it has shape [${returned.shape.join(', ')}]`;
  throw new GraphError('unsupported', `${problem}: return tf.${reduction} of it`);
}
