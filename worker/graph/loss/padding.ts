/**
 * If a global batch does not divide evenly among the ranks and their micro-batches, it is padded. This module masks the
 * padding out of the loss. Each loss term becomes a sum and a count over the real samples, and `normalizeLoss` divides
 * by the global count. See docs/design/data-and-models.md.
 */
import type { CaptureBackend } from '../../engine/capture/capture-backend.ts';
import { override } from '../../engine/override.ts';
import type { DType } from '../../engine/tensor.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import { GraphError } from '../../errors/graph-error.ts';
import { noMeanLoss } from '../batch-dependence.ts';
import type { SampleMaskFeed } from '../graph.ts';
import { Recording } from '../recording.ts';
import { type Mask, masked } from './masks.ts';
import { type Mean, type Ratio, toRatio } from './mean.ts';
import { isMeanOverSamples, type LossTrace, randomnessObstacle } from './mean-rule.ts';

/** The arguments of a custom loss. `y` and `prediction` may be lists or records of tensors. */
export interface LossArguments {
  y: unknown;
  prediction: unknown;
  weight: Tensor | undefined;
}

type CustomLoss = (given: LossArguments) => Mean[];

export interface CustomLossCall {
  loss: CustomLoss;
  given: LossArguments;
}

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

/**
 * A custom loss is traced at this batch size and at twice this size, and both traces must have the same nodes. Tracing
 * turns a constant of more than 16 equal elements into a Fill node, so both sizes must be above 16.
 */
const tracedSamples = 17;

export class Padding {
  readonly feed: SampleMaskFeed;
  readonly #mask: Tensor;
  /**
   * Splits a micro-batch into at most three ranges of samples. All ranks use the same ranges. In any one micro-batch,
   * each range holds either only real samples or only padding.
   */
  readonly #runs: Run[];

  /** @param paddingStarts the result of {@link paddingStartsOf} */
  constructor(recording: Recording, microBatchSize: number, paddingStarts: readonly number[]) {
    this.#mask = recording.feed([microBatchSize], 'float32');
    this.feed = { part: 'sampleMask', name: 'sampleMask', value: recording.valueOf(this.#mask) };
    const starts = [...new Set([0, ...paddingStarts])].sort((a, b) => a - b);
    this.#runs = starts.map((start, at) => ({ start, size: (starts[at + 1] ?? microBatchSize) - start }));
  }

  extend(mask: Mask): Tensor {
    return mask === undefined ? this.#mask : masked(mask, this.#mask);
  }

  /** Evaluates a custom loss on each range in `#runs` and sums the results. Ranges of padding contribute zero. */
  customLoss({ loss, given }: CustomLossCall): Ratio[] {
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
}

/**
 * Explains why a custom loss changes its value if its batch is padded or split. Returns undefined for a mean over
 * samples, which may draw random numbers for each sample. This function starts new traces of the loss, so call it only
 * after the trace of the training step has ended.
 */
export function customLossObstacle(backend: CaptureBackend, { loss, given }: CustomLossCall): string | undefined {
  try {
    const single = trace(backend, loss, given, tracedSamples);
    const double = trace(backend, loss, given, 2 * tracedSamples);
    return randomnessObstacle(single, double) ?? (isMeanOverSamples(single, double) ? undefined : noMeanLoss);
  } catch (error) {
    // A loss that fails at another batch size has its batch size hard-coded.
    if (error instanceof GraphError) return noMeanLoss;
    throw error;
  }
}

/** Traces `loss` for a batch of `samples` samples. `like` provides the dtypes and the other dimensions. */
function trace(backend: CaptureBackend, loss: CustomLoss, like: LossArguments, samples: number): LossTrace {
  const recording = new Recording(backend, new Map());
  const feeds: { value: number }[] = [];
  const feed = ({ shape, dtype }: Tensor) => {
    const tensor = recording.feed(shape.with(0, samples), dtype as DType);
    feeds.push({ value: recording.valueOf(tensor) });
    return tensor;
  };
  // TensorFlow.js seeds each random tensor with Math.random, which tells the recording that the tensor is no constant.
  using _random = override(Math, { random: () => (recording.pendingSeed = 0.5) });
  const totals = backend.record(recording, () =>
    loss(mapTensors(like, feed) as LossArguments)
      .map((mean) => toRatio(mean, samples))
      .map(({ sum, count }) => ({ sum: recording.valueOf(sum), count: recording.valueOf(count) })),
  );
  const { values, nodes, constants, randomInputs } = recording;
  return { values, nodes, constants, randomInputs, feeds, totals };
}

function samplesOf(batch: LossArguments, { start, size }: Run): LossArguments {
  const slice = (tensor: Tensor) => (tensor.shape[0] === size ? tensor : tf.slice(tensor, start, size));
  return mapTensors(batch, slice) as LossArguments;
}

function mapTensors(value: unknown, map: (tensor: Tensor) => Tensor): unknown {
  if (value === undefined) return undefined;
  if (value instanceof tf.Tensor) return map(value);
  if (Array.isArray(value)) return value.map((each) => mapTensors(each, map));
  return Object.fromEntries(Object.entries(value as object).map(([name, each]) => [name, mapTensors(each, map)]));
}
