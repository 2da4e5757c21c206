/**
 * Masks the padding of a global batch that the ranks do not divide. Every term of the loss becomes a sum and a count
 * over the real samples, which `normalizeLoss` divides by the count of all ranks. See docs/design/data-and-models.md.
 */
import { type Tensor, tf } from '../../engine/tf.ts';
import type { SampleMaskFeed } from '../graph.ts';
import type { Recording } from '../recording.ts';
import { type Mask, masked } from './masks.ts';
import { type Ratio, toRatio } from './mean.ts';
import { type CustomLoss, type LossArguments, type Run, samplesOf, whyNoMean } from './mean-check.ts';

export class Padding {
  readonly feed: SampleMaskFeed;
  readonly #mask: Tensor;
  /** Runs of places that are all samples or all padding, on every rank. Only one rank has both kinds. */
  readonly #runs: Run[];
  readonly #customLosses: { loss: CustomLoss; given: LossArguments }[] = [];

  constructor(recording: Recording, batchSize: number, paddingSamples: number) {
    this.#mask = recording.feed([batchSize], 'float32');
    this.feed = { part: 'sampleMask', name: 'sampleMask', value: recording.valueOf(this.#mask) };
    const tail = paddingSamples % batchSize;
    const runs = [
      { start: 0, size: batchSize - tail },
      { start: batchSize - tail, size: tail },
    ];
    this.#runs = runs.filter(({ size }) => size > 0);
  }

  /** Adds the padding to the mask of a built-in loss. */
  extend(mask: Mask): Tensor {
    return mask === undefined ? this.#mask : masked(mask, this.#mask);
  }

  /** Evaluates a custom loss without the padding. It reduces the batch itself, so it is called once for each run. */
  customLoss(loss: CustomLoss, given: LossArguments): Ratio[] {
    this.#customLosses.push({ loss, given });
    const termsByRun = this.#runs.map((run) => {
      const isReal = tf.reshape(tf.slice(this.#mask, run.start, 1), []);
      const ratios = loss(samplesOf(given, run)).map((mean) => toRatio(mean, run.size));
      return ratios.map(({ sum, count }) => ({ sum: tf.mul(sum, isReal), count: tf.mul(count, isReal) }));
    });
    return termsByRun.reduce((totals, terms) =>
      totals.map(({ sum, count }, at) => ({
        sum: tf.add(sum, terms[at]!.sum),
        count: tf.add(count, terms[at]!.count),
      })),
    );
  }

  /** Why a custom loss cannot be masked, if one cannot. This computes, so the recording must have ended. */
  lossObstacle(): string | undefined {
    const smallestRun = Math.min(...this.#runs.map(({ size }) => size));
    return this.#customLosses.map(({ loss, given }) => whyNoMean(loss, given, smallestRun)).find(Boolean);
  }
}
