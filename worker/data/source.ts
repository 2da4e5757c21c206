import type { Example } from '../graph/example.ts';
import type { DataContext } from '../program/define.ts';
import type { FeedSpec } from './batch.ts';
import type { PreparedBatch } from './queue.ts';

/** Identifies a rank's shard of the data. */
export type DataShard = Pick<DataContext<unknown>, 'rank' | 'worldSize' | 'batchSize' | 'seed'>;

/** The zero-based steps from `startStep` (inclusive) to `steps` (exclusive). */
export interface StepRange {
  startStep: number;
  /** Samples of the global stream consumed before `startStep`. */
  startSample: number;
  steps: number;
}

/** Checked training and validation batches. The iterators throw a ProgramError if the program's data is invalid. */
export interface DataSource {
  /** The first batch or sample; undefined if there is none. */
  readonly example: Example | undefined;
  /** Size of the training set, if the program declares it. */
  readonly samples: number | undefined;
  /** This rank's shard of each global batch. */
  training(specs: readonly FeedSpec[], shard: DataShard & StepRange): AsyncIterator<PreparedBatch, unknown>;
  /** This rank's shard of the validation set, in batches of `batchSize`. The last batch may be smaller. */
  validationData(specs: readonly FeedSpec[], shard: DataShard): AsyncIterator<PreparedBatch, unknown>;
}
