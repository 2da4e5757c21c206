/**
 * If a global batch does not divide evenly among the ranks and their micro-batches, it is padded. This module masks the
 * padding out of the loss. Each loss term becomes a sum and a count over the real samples, and `normalizeLoss` divides
 * by the global count. See docs/design/data-and-models.md.
 */
import type { CaptureBackend } from '../../engine/capture/capture-backend.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import { noMeanLoss } from '../batch-dependence.ts';
import type { SampleMaskFeed } from '../graph.ts';
import type { Recording } from '../recording.ts';
import { type Mask, masked } from './masks.ts';
import { type Ratio, toRatio } from './mean.ts';
import { isMeanOverSamples, randomnessObstacle } from './mean-rule.ts';
import { type CustomLossCall, type LossArguments, mapTensors, resizedTraces } from './resized-traces.ts';

/** How a global batch is split. See the fields of `CaptureRequest`. */
interface BatchSplit {
  batchSize: number;
  paddingSamples?: number;
  microBatchSize?: number | undefined;
}

/**
 * Lists the positions within a micro-batch at which padding begins, on any rank. The list is empty if no micro-batch is
 * padded. Padding begins at the end of a rank's batch, and at the end of the global batch.
 */
export function paddingStartsOf({ batchSize, paddingSamples = 0, microBatchSize = batchSize }: BatchSplit): number[] {
  const starts = new Set<number>();
  if (batchSize % microBatchSize > 0) starts.add(batchSize % microBatchSize);
  if (paddingSamples > 0) starts.add((batchSize - (paddingSamples % batchSize)) % microBatchSize);
  return [...starts];
}

interface Run {
  start: number;
  size: number;
}

export class Padding {
  readonly feed: SampleMaskFeed;
  readonly mask: Tensor;
  /**
   * Splits a micro-batch into at most three ranges of samples. All ranks use the same ranges. In any one micro-batch,
   * each range holds either only real samples or only padding.
   */
  readonly #runs: Run[];

  /** @param paddingStarts the result of {@link paddingStartsOf} */
  constructor(recording: Recording, microBatchSize: number, paddingStarts: readonly number[]) {
    this.mask = recording.feed([microBatchSize], 'float32');
    this.feed = { part: 'sampleMask', name: 'sampleMask', value: recording.valueOf(this.mask) };
    const starts = [...new Set([0, ...paddingStarts])].sort((a, b) => a - b);
    this.#runs = starts.map((start, at) => ({ start, size: (starts[at + 1] ?? microBatchSize) - start }));
  }

  extend(mask: Mask): Tensor {
    return mask === undefined ? this.mask : masked(mask, this.mask);
  }

  /** Evaluates a custom loss on each range in `#runs` and sums the results. Ranges of padding contribute zero. */
  customLoss({ loss, given }: CustomLossCall): Ratio[] {
    const termsByRun = this.#runs.map((run) => {
      const isReal = tf.reshape(tf.slice(this.mask, run.start, 1), []);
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
}

/**
 * Explains why a custom loss changes its value if its batch is padded or split. Returns undefined for a mean over
 * samples, which may draw random numbers for each sample. This function starts new traces of the loss, so call it only
 * after the trace of the training step has ended.
 * @throws GraphError if the loss broadcasts the batch axis against another axis
 */
export function customLossObstacle(backend: CaptureBackend, call: CustomLossCall): string | undefined {
  const traces = resizedTraces(backend, 'the loss', call);
  if (traces === undefined) return noMeanLoss;
  const { single, double } = traces;
  return randomnessObstacle(single, double) ?? (isMeanOverSamples(single, double) ? undefined : noMeanLoss);
}

function samplesOf(batch: LossArguments, { start, size }: Run): LossArguments {
  const slice = (tensor: Tensor) => (tensor.shape[0] === size ? tensor : tf.slice(tensor, start, size));
  return mapTensors(batch, slice) as LossArguments;
}
