import { type Tensor, tf } from '../../engine/tf.ts';
import { dependentsOf, type Feed, type LossScaleFeed } from '../graph.ts';
import type { Recording } from '../recording.ts';
import { divideLocally, type Mean, sumOfMeans } from './mean.ts';

export interface NormalizedLoss {
  loss: Tensor;
  scales: LossScaleFeed[];
  /** This batch's count for each of `scales`. Undefined if there are none. */
  counts: Tensor | undefined;
}

/**
 * Adds up the terms of the training loss. A term whose count varies with the batch is multiplied by a scale that the
 * trainer derives from the global count; see step/loss-scales.ts. A constant count needs no all-reduce, and one that
 * depends on weights or random numbers is unknown before the step, so both are applied locally.
 */
export function normalizeLoss(recording: Recording, terms: readonly Mean[], feeds: readonly Feed[]): NormalizedLoss {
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
