import type { Example } from '../graph/example.ts';
import type { DataContext } from '../program/define.ts';
import type { Wanted } from './batch.ts';
import type { PreparedBatch } from './queue.ts';

/** Decides which part of the data is this rank's. */
export type Place = Pick<DataContext<unknown>, 'rank' | 'worldSize' | 'batchSize' | 'seed'>;

/** The steps to train: `startStep` are done, `steps` will be. */
export interface Span {
  startStep: number;
  steps: number;
}

/** Data to train on and to validate on, checked. Throws a ProgramError if the program's data is wrong. */
export interface DataSource {
  /** The first batch or sample; undefined if there is none. */
  readonly example: Example | undefined;
  /** Number of samples to train on, if the program says so. */
  readonly samples: number | undefined;
  /** This rank's part of each step's batch. */
  training(wanted: readonly Wanted[], place: Place & Span): AsyncIterator<PreparedBatch, unknown>;
  /** This rank's part of the validation samples, in chunks of `batchSize` and a smaller last one. */
  validationData(wanted: readonly Wanted[], place: Place): AsyncIterator<PreparedBatch, unknown>;
}
