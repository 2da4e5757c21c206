/**
 * If a global batch does not divide evenly among the ranks, it is padded. This module masks the padding out of the
 * loss. Each loss term becomes a sum and a count over the real samples, and `normalizeLoss` divides by the global
 * count. See docs/design/data-and-models.md.
 */
import type { CaptureBackend } from '../../engine/capture/capture-backend.ts';
import type { DType } from '../../engine/tensor.ts';
import { type Tensor, tf } from '../../engine/tf.ts';
import type { SampleMaskFeed } from '../graph.ts';
import { Recording } from '../recording.ts';
import { type Mask, masked } from './masks.ts';
import { type Mean, type Ratio, toRatio } from './mean.ts';
import { isMeanOverSamples, type LossTrace } from './mean-rule.ts';

/** The arguments of a custom loss. `y` and `prediction` may be lists or records of tensors. */
export interface LossArguments {
  y: unknown;
  prediction: unknown;
  weight: Tensor | undefined;
}

type CustomLoss = (given: LossArguments) => Mean[];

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
   * Splits a rank's batch into at most two ranges of samples. All ranks use the same ranges. On any one rank, each
   * range holds either only real samples or only padding.
   */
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

  extend(mask: Mask): Tensor {
    return mask === undefined ? this.#mask : masked(mask, this.#mask);
  }

  /** Evaluates a custom loss on each range in `#runs` and sums the results. Ranges of padding contribute zero. */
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

  /**
   * Returns why padding cannot be masked out of a custom loss, or undefined if it can. This method starts new traces of
   * the loss, so call it only after the trace of the training step has ended.
   */
  lossObstacle(backend: CaptureBackend): string | undefined {
    const areMeans = this.#customLosses.every(({ loss, given }) =>
      isMeanOverSamples(trace(backend, loss, given, tracedSamples), trace(backend, loss, given, 2 * tracedSamples)),
    );
    return areMeans ? undefined : 'the loss is no mean over samples';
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
  const totals = backend.record(recording, () =>
    loss(mapTensors(like, feed) as LossArguments)
      .map((mean) => toRatio(mean, samples))
      .flatMap(({ sum, count }) => [recording.valueOf(sum), recording.valueOf(count)]),
  );
  const { values, nodes, constants } = recording;
  return { values, nodes, constants, feeds, totals };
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
