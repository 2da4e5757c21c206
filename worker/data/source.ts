import type { Example } from '../graph/example.ts';
import type { DataContext } from '../program/define.ts';
import { withTf } from '../program/with-tf.ts';
import type { FeedSpec } from './batch.ts';
import type { PreparedBatch } from './queue.ts';
import type { SampleOutputs } from './results/row-result.ts';

export interface DataShard extends Pick<DataContext<unknown>, 'rank' | 'worldSize' | 'batchSize' | 'seed'> {
  /**
   * The number of samples per step across all ranks. Defaults to `worldSize` × `batchSize`. If the number is smaller
   * than that default, each global batch is padded by repeating one sample.
   */
  globalBatchSize?: number;
  /**
   * The number of samples in each training batch that a {@link DataSource} yields. Defaults to `batchSize`. If this
   * number does not divide `batchSize`, the last micro-batch of each step is padded by repeating one sample.
   */
  microBatchSize?: number;
  /** How many streams of samples a sharded dataset interleaves. */
  dataStreams?: number | undefined;
}

export type Context = DataShard & Pick<DataContext<unknown>, 'parameters' | 'startStep' | 'startSample'>;

/** @param onPositionRead called whenever the program reads `startStep` or `startSample` */
export function dataContextOf(context: Context, onPositionRead = () => {}): DataContext<unknown> {
  const given = withTf({ globalBatchSize: context.worldSize * context.batchSize, ...context });
  for (const name of ['startStep', 'startSample'] as const)
    Object.defineProperty(given, name, { get: () => (onPositionRead(), context[name]) });
  return given;
}

/** The zero-based steps from `startStep` (inclusive) to `steps` (exclusive). */
export interface StepRange {
  startStep: number;
  /** How many samples all ranks together have consumed before `startStep`. */
  startSample: number;
  steps: number;
}

/** Provides training and validation batches. The iterators throw a ProgramError if the program's data is invalid. */
export interface DataSource {
  /** The first batch or sample; undefined if there is none. */
  readonly example: Example | undefined;
  /** Size of the training set, if the program declares it. */
  readonly samples: number | undefined;
  readonly isSharded?: boolean;
  /** This rank's shard of each global batch, in micro-batches. `specs` describes one micro-batch. */
  training(specs: readonly FeedSpec[], shard: DataShard & StepRange): AsyncIterator<PreparedBatch, unknown>;
  /** This rank's shard of the validation set, in batches of `batchSize`. The last batch may be smaller. */
  validationData(specs: readonly FeedSpec[], shard: DataShard): AsyncIterator<PreparedBatch, unknown>;
  /** Returns the results of the rows in samples of the current validation, as JSON Lines. Most datasets have none. */
  rowResults?(samples: readonly SampleOutputs[]): Promise<Uint8Array>;
}
