/**
 * Masks the padding of a global batch that does not divide evenly among the ranks. Each loss term becomes a sum and a
 * count over the real samples, and `normalizeLoss` divides by the global count. See docs/design/data-and-models.md.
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

/** Consecutive samples of a batch. */
interface Run {
  start: number;
  size: number;
}

/** The batch size for tracing. It exceeds 16, because tracing turns only larger uniform constants into Fill nodes. */
const tracedSamples = 17;

export class Padding {
  readonly feed: SampleMaskFeed;
  readonly #mask: Tensor;
  /** Splits the batch into at most two ranges, such that on every rank each range is all samples or all padding. */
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

  /** Evaluates a custom loss without the padding. Calls it on each range of `#runs`, and zeroes ranges of padding. */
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

  /** The reason why a custom loss cannot be masked, if any. It traces the loss again, so call it after recording. */
  lossObstacle(backend: CaptureBackend): string | undefined {
    const areMeans = this.#customLosses.every(({ loss, given }) =>
      isMeanOverSamples(trace(backend, loss, given, tracedSamples), trace(backend, loss, given, 2 * tracedSamples)),
    );
    return areMeans ? undefined : 'the loss is no mean over samples';
  }
}

/** @param like arguments with the real shapes and dtypes */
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

/** Takes the same samples from each tensor. */
function samplesOf(batch: LossArguments, { start, size }: Run): LossArguments {
  const slice = (tensor: Tensor) => (tensor.shape[0] === size ? tensor : tf.slice(tensor, start, size));
  return mapTensors(batch, slice) as LossArguments;
}

/** Applies `map` to each tensor in nested lists and records, and keeps their structure. */
function mapTensors(value: unknown, map: (tensor: Tensor) => Tensor): unknown {
  if (value === undefined) return undefined;
  if (value instanceof tf.Tensor) return map(value);
  if (Array.isArray(value)) return value.map((each) => mapTensors(each, map));
  return Object.fromEntries(Object.entries(value as object).map(([name, each]) => [name, mapTensors(each, map)]));
}
