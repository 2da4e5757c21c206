import type { z } from 'zod';
import type { DataTf } from '../engine/data-tf.ts';
import type { LayersModel, Tensor, Tf } from '../engine/tf.ts';
import type { BuiltinLoss, KerasLossName } from './loss-names.ts';
import type { OptimizerSettings } from './optimizer.ts';

export type { OptimizerSettings, Tensor };

/**
 * Losses by name, each the mean over the batch. `softmaxCrossEntropy`, `sparseSoftmaxCrossEntropy` and
 * `sigmoidCrossEntropy` take logits, or the probabilities of a model that ends with that activation. `y` has the shape
 * of the prediction; for `sparseSoftmaxCrossEntropy` it has the indices of the classes. The other losses are those of
 * the same name in Keras, except `huber` (with a delta of 1) and `cosineDistance`, which are those of `tf.losses`.
 */
export type LossName = BuiltinLoss | KerasLossName;

/**
 * Returns the loss as a scalar, the mean over the batch. It is written with tf ops and must not read data. `y` has the
 * shape of the prediction if it has as many elements, otherwise [batch size] or [batch size, elements of a sample]. If
 * the batch's `y` is a record, so is this one. For a model with several outputs `prediction` is an array. `weight` has
 * the shape [batch size], and is there if batches have it.
 */
export type LossFunction<Y = Tensor, Prediction = Tensor> = (
  tf: Tf,
  y: Y,
  prediction: Prediction,
  weight: Tensor,
) => Tensor;

/** A loss with settings. */
export interface LossSettings {
  fn: LossName | LossFunction;
  fromLogits?: boolean;
  /** Factor of this loss in the sum of all outputs' losses; 1 by default. */
  weight?: number;
  /** For cross entropies: the share of each label that is spread evenly over all classes, from 0 to 1. */
  labelSmoothing?: number;
  /** For cross entropies: factors of the samples of a class, by its index; 1 for classes that are left out. */
  classWeights?: Readonly<Record<number, number>>;
}

/**
 * One loss for every output, or a loss for each output by the name of its layer. They are added up. Outputs that are
 * left out have no loss. A function that is not in a record gets all outputs.
 */
export type Loss<Y = Tensor, Prediction = Tensor> =
  | LossName
  | LossFunction<Y, Prediction>
  | LossSettings
  | readonly (LossName | LossFunction | LossSettings)[]
  | Readonly<Record<string, LossName | LossFunction | LossSettings>>;

/**
 * A typed array, row by row. Its length is a multiple of the batch size, and the rest of the shape comes from the
 * model.
 */
export type BatchData = Float32Array | Int32Array;

/** One batch of one rank. */
export interface Batch {
  /** For a model with several inputs an array for each, by the name of its layer. */
  x: BatchData | Readonly<Record<string, BatchData>>;
  /** For several outputs an array for each, by the name of its layer. A loss function that does not need it can do without. */
  y?: BatchData | Readonly<Record<string, BatchData>>;
  /** A factor for the loss of each sample. Either all batches have it, or none. */
  weight?: Float32Array;
}

/**
 * Samples that are all in memory, one after the other in each array. Hayate shuffles them for every pass and divides
 * them among the ranks.
 */
export interface Samples extends Batch {
  /** How many there are. */
  samples: number;
}

/** Samples that are read when they are needed, as pictures from their files; like a map-style dataset in PyTorch. */
export interface SamplesToRead {
  /** How many there are. */
  samples: number;
  /**
   * A batch of one sample, by its index from 0. Each rank reads its own samples only, all of a batch at the same time.
   * `random` is for changes at random: as Math.random, but the same again after a restart.
   */
  read: (index: number, random: () => number) => Batch | Promise<Batch>;
}

/**
 * A dataset of `tf.data`, also of another copy of TensorFlow.js. Its elements are `{ xs, ys }`, as for
 * `model.fitDataset`, or `{ x, y }`, of tensors, arrays and numbers. They are samples or batches of any sizes. All
 * ranks read the whole dataset, and each keeps its part.
 */
export interface Dataset {
  iterator(): Promise<{ next(): Promise<IteratorResult<unknown>> }>;
  batch(size: number): unknown;
}

export type Batches = AsyncIterable<Batch> | Iterable<Batch>;

/** What data may be. */
export type Data = Batches | Samples | SamplesToRead | Dataset;

/**
 * What can be measured on held-out samples, by name. `accuracy` counts right answers in the way that fits the loss,
 * `top5Accuracy` those where the right class is among the five likeliest. `precision`, `recall` and `f1Score` are
 * about probabilities above 0.5. Every loss can be measured, too.
 */
export type MetricName = 'accuracy' | `top${number}Accuracy` | 'precision' | 'recall' | 'f1Score' | LossName;

/**
 * A metric as a scalar, the mean over the batch. Written with tf ops, as a loss function is; `prediction` is what the
 * model predicts. Batches are weighted by their samples.
 */
export type MetricFunction<Y = Tensor, Prediction = Tensor> = (tf: Tf, y: Y, prediction: Prediction) => Tensor;

/** Metrics by name, and functions by the names that their results get: `['accuracy', { bias: (tf, y, prediction) => … }]`. */
export type Metrics<Y = Tensor, Prediction = Tensor> = readonly (
  | MetricName
  | Readonly<Record<string, MetricFunction<Y, Prediction>>>
)[];

/** Held-out samples, and what is measured on them: the loss, and `metrics`. */
export interface Validation<P = unknown, Y = Tensor, Prediction = Tensor> {
  /**
   * Returns held-out samples, in any form that the training's `data` may have. Batches may have any sizes, and must
   * end. The ranks divide the samples.
   */
  data: (context: Pick<DataContext<P>, 'tf' | 'parameters' | 'seed'>) => Data | Promise<Data>;
  /** Measures after every so many steps. After the last step the model is always measured. */
  everySteps?: number;
  /** Measures after every so many passes over the training's samples. For that, `data` must return all of them. */
  everyEpochs?: number;
  /**
   * For a model with several outputs, also a list for each by the name of its layer. Results then have names such as
   * `size_meanAbsoluteError`.
   */
  metrics?: Metrics<Y, Prediction> | Readonly<Record<string, Metrics>>;
  /** The metric that decides which model is the best, `loss` by default. The best model is kept. */
  monitor?: string;
  /** Whether the lowest or the highest value is the best. Needed if `monitor` is a function of the program. */
  mode?: 'min' | 'max';
  /** Early stopping: the training ends after so many measurements without a better value. */
  patience?: number;
  /** The smallest change that counts as better for `patience`; 0 by default. */
  minDelta?: number;
}

export interface DataContext<P> {
  /** TensorFlow.js with `tf.data`, to read and prepare data on the CPU. */
  tf: DataTf;
  parameters: P;
  rank: number;
  worldSize: number;
  /** Samples of this rank in each step: globalBatchSize / worldSize. */
  batchSize: number;
  seed: number;
  /** The first step to yield. A restarted training goes on exactly here. */
  startStep: number;
}

/** A training program: what a user's module exports as default. */
export interface TrainingProgram<P = unknown, Y = Tensor, Prediction = Tensor> {
  /** zod schema of training.parameters. */
  parameters?: z.ZodType<P>;
  /** Builds the model with tf.layers, or loads one. Meanwhile training.seed decides what Math.random returns. */
  model: (tf: Tf, parameters: P) => LayersModel | Promise<LayersModel>;
  /**
   * Weights to start from: a `model.json` or a safetensors file, as a URL or as a path relative to the program's
   * folder. Or `job:NAME` for an earlier job with the same checkpoint.directory. Weights are matched by name, those of
   * PyTorch by the names of their modules. `hayate validate` lists those that do not match.
   */
  initialWeights?: string | ((parameters: P) => string | undefined);
  loss: Loss<Y, Prediction>;
  optimizer: (parameters: P) => OptimizerSettings;
  /**
   * Returns this rank's part of each batch, step after step without end. Or all samples, which Hayate shuffles and
   * divides.
   */
  data: (context: DataContext<P>) => Data | Promise<Data>;
  /** Measures the model on samples that it is not trained on. */
  validation?: Validation<P, Y, Prediction>;
}

/** Returns the program as it is, with the types of its parts. */
export function defineTraining<P, Y = Tensor, Prediction = Tensor>(
  program: TrainingProgram<P, Y, Prediction>,
): TrainingProgram<P> {
  return program as TrainingProgram<P>;
}
